//! Clients that wait, and the time until something must be done for them.
//!
//! The module keeps its own queues: before Redis 7.2, `BlockClientOnKeys` wakes nobody for a key that does not exist.

pub(crate) mod clients;
pub(crate) mod inbox;
pub(crate) mod iterations;
pub(crate) mod mailboxes;
pub(crate) mod timers;
