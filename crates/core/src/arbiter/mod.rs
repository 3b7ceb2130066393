//! Carries out requests, and hands locks off to waiters.
//!
//! [`Arbiter`] (`state.rs`) has all state that is not stored in keys. A [`Transaction`] (`transaction.rs`) combines it
//! with the keys and the time. The other files each add the methods for one job to these two types.
//!
//! Read `transaction.rs` first. Then follow a request through `acquire.rs`, `admission.rs` and `grant.rs`, and a
//! release through `holder.rs` and `hand_off.rs`.

mod acquire;
mod admission;
mod apply;
mod capacity;
mod deferred;
mod events;
mod grant;
mod hand_off;
mod holder;
mod lease_limits;
mod pending;
mod prolong;
mod prolongations;
mod provisional;
mod reads;
mod recover;
mod renewal;
mod report;
mod state;
mod timeouts;
mod transaction;
mod unshown;

#[cfg(any(test, feature = "model"))]
mod tests;

pub use apply::Applied;
pub use events::{DeferredEvent, Shortening};
pub use pending::PendingChanges;
pub use prolongations::Prolongation;
pub use provisional::{Acquired, Provisional};
pub use reads::{Delivery, DeliveryItem, LeaseLookup};
pub use recover::preview_recovery;
pub use state::{Arbiter, Stats};
#[cfg(any(test, feature = "model"))]
pub use tests::Scenario;
pub use transaction::Transaction;
