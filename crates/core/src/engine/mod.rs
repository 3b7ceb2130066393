//! Carries out requests, and hands locks off to waiters.

mod acquire;
mod apply;
mod deferred;
mod holder;
mod judgement;
mod notes;
mod provisional;
mod reads;
mod report;
mod state;
mod transaction;
mod unshown;

#[cfg(any(test, feature = "model"))]
mod tests;

pub use apply::Applied;
pub use deferred::Deferred;
pub use provisional::{Acquired, Provisional, Shortening};
pub use reads::{Delivery, Leases, Outcome};
pub use state::{Engine, Note, Stats};
#[cfg(any(test, feature = "model"))]
pub use tests::Life;
pub use transaction::Transaction;
