//! Builds what tests need in C: the clock that they put servers on, a record of what was synced,
//! a faulty disk, a slow resolver, a slow exit, and modules that stand beside the one under test.
//! The C compiler is the one that links Rust programs anyway.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CC");
    build("clock.c", "REDISLOCK_CLOCK_LIBRARY");
    build("disk.c", "REDISLOCK_DISK_LIBRARY");
    build("faulty_disk.c", "REDISLOCK_FAULTY_DISK_LIBRARY");
    build("listener.c", "REDISLOCK_LISTENER_MODULE");
    build("search.c", "REDISLOCK_SEARCH_MODULE");
    build("slow_dns.c", "REDISLOCK_SLOW_DNS_LIBRARY");
    build("slow_exit.c", "REDISLOCK_SLOW_EXIT_LIBRARY");
}

/// Builds a shared object, and tells the package its path by a variable.
fn build(source: &str, variable: &str) {
    println!("cargo::rerun-if-changed={source}");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    let library = out.join(format!("lib{source}")).with_extension("so");
    let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
    let status = Command::new(&compiler)
        .args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o"])
        .args([library.as_os_str(), source.as_ref()])
        .status();
    match status {
        Ok(status) if status.success() => {}
        other => panic!("{} does not build {source}: {other:?}", compiler.display()),
    }
    println!("cargo::rustc-env={variable}={}", library.display());
}
