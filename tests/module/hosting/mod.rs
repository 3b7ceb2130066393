//! The module in a server that other applications use, too: they notice neither that it is there nor that it is removed.

mod costs;
mod databases;
mod defragmentation;
mod differential;
mod directives;
mod evicted_locks;
mod full_cluster;
pub(crate) mod full_memory;
mod full_migrations;
mod io_threads;
mod loading;
mod other_clients;
mod other_modules;
mod other_slots;
mod panics;
mod plain_replicas;
mod refusals;
mod retirement;
mod settings;
mod side_effects;
mod startup_log;
mod too_old;
