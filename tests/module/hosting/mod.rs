//! The module in a server that other applications use, too: they notice neither that it is there nor that it is removed.

mod costs;
mod databases;
mod differential;
mod full_cluster;
mod full_memory;
mod other_clients;
mod other_slots;
mod plain_replicas;
mod retirement;
