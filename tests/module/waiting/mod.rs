//! Requests that wait for a lock: their order, each way in which a wait ends, and deadlocks.

mod bursts;
mod clocks;
mod connections;
mod contention;
mod deadlocks;
mod expiry;
mod foreign_locks;
mod moved_keys;
mod queues;
mod races;
mod shown_grants;
