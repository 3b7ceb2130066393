//! The client on real servers.

mod contenders;
mod holding;
mod metrics;
mod nodes;
mod promises;
mod quorum;
mod runtimes;
mod soak;
mod support;
mod waiting;
