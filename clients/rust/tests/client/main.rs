//! The client on real servers.

#[cfg(feature = "blocking")]
mod blocking;
mod cleanup;
mod contenders;
mod crowds;
mod holding;
mod host_names;
mod logger;
mod matrix;
mod metrics;
mod minority;
mod nodes;
mod passwords;
mod promises;
mod quorum;
mod readers;
mod repeated_requests;
mod runtimes;
mod support;
mod turns;
mod waiting;
