//! Checks servers for memory errors and leaks with valgrind.

use std::fs;

use crate::builder::Builder;
use crate::server::Server;

const COMMAND: [&str; 8] = [
    "valgrind",
    "--soname-synonyms=somalloc=*jemalloc*",
    "--error-exitcode=99",
    "--exit-on-first-error=no",
    "--leak-check=full",
    "--show-leak-kinds=definite",
    "--errors-for-leak-kinds=definite",
    "--log-file=valgrind.%p.log",
];

/// Starts a server under valgrind. Its allocator must be a shared library, as in Debian's Redis, to be tracked.
///
/// # Panics
/// If the server fails to start.
#[track_caller]
pub fn start_under_valgrind(settings: Builder) -> Server {
    settings.wrapper(COMMAND).start()
}

/// Shuts down a server that runs under valgrind, and asserts that the report is clean.
///
/// # Panics
/// If valgrind found a memory error or a leak.
#[track_caller]
pub fn assert_clean_memory(server: &Server) {
    let status = server.terminate();
    let logs = fs::read_dir(server.dir()).expect("its folder").flatten();
    let logs = logs.filter(|file| file.file_name().to_string_lossy().starts_with("valgrind"));
    let text: String = logs.map(|log| fs::read_to_string(log.path()).expect("a log")).collect();
    assert!(status.success() && text.contains("ERROR SUMMARY: 0 errors"), "{status}\n{text}");
}
