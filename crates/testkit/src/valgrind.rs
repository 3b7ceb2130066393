//! Servers whose memory is watched.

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

/// Starts a server under valgrind. Valgrind follows an allocator only in a library, as Debian's Redis has it.
///
/// # Panics
/// When it doesn't start.
#[track_caller]
pub fn start_under_valgrind(settings: Builder) -> Server {
    settings.wrapper(COMMAND).start()
}

/// Ends a server that was started under valgrind.
///
/// # Panics
/// When freed memory was used, or memory was lost.
#[track_caller]
pub fn assert_clean_memory(server: &Server) {
    let status = server.terminate();
    let logs = fs::read_dir(server.dir()).expect("its folder").flatten();
    let logs = logs.filter(|file| file.file_name().to_string_lossy().starts_with("valgrind"));
    let text: String = logs.map(|log| fs::read_to_string(log.path()).expect("a log")).collect();
    assert!(status.success() && text.contains("ERROR SUMMARY: 0 errors"), "{status}\n{text}");
}
