//! Locks in Redis Cluster.

mod failovers;
mod migrations;
mod slots;
mod topology;
