//! Tests of the arbiter: scripted stories, a comparison with a naive model, exhaustive searches, and bounds for costs.
//!
//! Read `story.rs` first, and then a file in `crates/core/stories`. `world.rs` compares the arbiter with `model.rs`.
//!
//! The model is also there for the fuzzer, with the feature `model`.

#![cfg_attr(not(test), allow(dead_code, reason = "the fuzzer needs only a part of what the tests do"))]

mod convert;
mod memory;
mod model;
mod op;
mod scenario;
mod world;

#[cfg(test)]
mod costs;
#[cfg(test)]
mod deadlocks;
#[cfg(test)]
mod large_locks;
#[cfg(test)]
mod mailboxes;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod provisional_renewals;
#[cfg(test)]
mod random;
#[cfg(test)]
mod replay;
#[cfg(test)]
mod scenes;
#[cfg(test)]
mod slices;
#[cfg(test)]
mod small_worlds;
#[cfg(test)]
mod stories;
#[cfg(test)]
mod story;
#[cfg(test)]
mod users_and_foreign_locks;

pub use scenario::Scenario;
