//! What a command costs in instructions of the server, as something grows that others do.
//!
//! Instructions are the same on a busy machine and on an idle one, as times are not. They are counted by valgrind's
//! callgrind on Redis 7.0, for one command at a time. Those of a PING are taken off, which stand for reading a request
//! and writing a reply. Two runs differ by up to 200 instructions a command: names are hashed by a secret of each start.
//!
//! The table of bursts (`stalls.rs`) has times instead, from the first selected server.
//!
//! What is printed is Markdown. "too much" stands where the point before took 50 million instructions: this one could
//! take minutes. `cargo bench --package redislock --bench growth -- renew` measures only the rows with that word in
//! their names. `benches/peers/run.sh growth` puts all rows into docs/benchmarks.md.

mod curves;
mod meter;
mod other_commands;
mod scenes;
mod scripts;
mod stalls;
mod table;
mod today;

fn main() {
    let word = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let word = word.unwrap_or_default().to_lowercase();
    for table in [curves::table(), stalls::table(), other_commands::table(), scripts::table()] {
        table.print(&word);
    }
}
