//! Deadlock detection: finds cycles of owners that wait for one another, at a bounded cost.
//!
//! A search copies the holders and waiters that a wait depends on into a wait-for graph (`builder.rs`), and simulates the
//! best case (`graph.rs`): every owner that waits for nothing releases its locks, and the next waiters are granted.
//! Whoever still waits at the end is deadlocked. This is the usual reduction of a graph with k-of-n waits (Knapp,
//! "Deadlock detection in distributed databases", ACM Computing Surveys 19(4), 1987), within one server.
//!
//! Each new wait is searched at once (`search.rs`), and most need no graph (`shortcuts.rs`). All searches share one
//! budget that refills with time (`budget.rs`). When it is used up, waits are queued unsearched, and one pass then
//! searches them together, in slices (`pass.rs`).
//!
//! Read `detector.rs` first: it chooses between the two.

mod budget;
mod builder;
mod detector;
mod graph;
mod pass;
mod search;
mod shortcuts;
mod view;

pub(crate) use detector::Detector;
pub(crate) use view::View;
