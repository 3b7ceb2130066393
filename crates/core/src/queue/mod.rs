//! The waiters of all keys: one first-in, first-out queue for each key.
//!
//! This folder only stores who waits. The arbiter decides who is granted. Read `waiter.rs` first, and then `queues.rs`.
//! Every operation takes logarithmic time, and all memory is freed when the waiters leave.

#[cfg(test)]
mod audit;
mod positions;
mod queues;
mod schedule;
mod waiter;

pub use queues::Queues;
pub use waiter::Waiter;
pub(crate) use waiter::{Position, QueueId};
