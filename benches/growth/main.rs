//! Counts the server's instructions for one command, as the number of locks or waiters grows: `growth SIZE...`.
//!
//! `make bench TABLES=growth` starts it. Each line that it prints has the name of a curve, a size, and the instructions.

mod curves;
mod meter;

use std::thread;

use curves::CURVES;

fn main() {
    // Cargo adds `--bench`, and `cargo test --benches` starts it without any size.
    let arguments = std::env::args().skip(1).filter(|argument| !argument.starts_with('-'));
    let sizes: Vec<usize> = arguments.map(|size| size.parse().expect("a size")).collect();

    for (name, cost) in CURVES {
        // Most of the time goes by in waiting for callgrind, so the sizes are measured concurrently.
        thread::scope(|scope| {
            for &size in &sizes {
                scope.spawn(move || println!("{name} {size} {}", cost(size)));
            }
        });
    }
}
