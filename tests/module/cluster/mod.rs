//! Locks in Redis Cluster.

mod migrations;
mod slots;
mod topology;
