//! Carries out requests, and hands locks off to waiters.

mod acquire;
mod admission;
mod apply;
mod deferred;
mod holder;
mod pending;
mod provisional;
mod reads;
mod renewal;
mod report;
mod state;
mod transaction;
mod unshown;

#[cfg(any(test, feature = "model"))]
mod tests;

pub use apply::Applied;
pub use pending::PendingChanges;
pub use provisional::{Acquired, Provisional, Shortening};
pub use reads::{DeliveredOutcome, Delivery, Leases};
pub use renewal::Renewal;
pub use state::{DeferredEvent, Engine, Stats};
#[cfg(any(test, feature = "model"))]
pub use tests::Life;
pub use transaction::Transaction;
