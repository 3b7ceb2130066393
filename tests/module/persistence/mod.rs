//! Locks survive restarts, crashes, upgrades and eviction.

mod compatibility;
mod crash;
mod damaged_aof;
mod default_user;
mod evictions;
mod failed_saves;
mod generic_commands;
mod ignored_dump;
mod kept_ttls;
mod moved_ttls;
mod rdb_and_aof;
mod stored;
mod tokens;
mod upgrades;
