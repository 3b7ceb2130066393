//! Blocked clients, and the timers that end their waits.
//!
//! The module does not use `BlockClientOnKeys`: before Redis 7.2, it wakes nobody for a key that does not exist. The
//! core keeps the queues and the timeouts, and this folder only blocks and unblocks. Read `clients.rs` first.

pub(crate) mod clients;
mod iterations;
pub(crate) mod timers;
