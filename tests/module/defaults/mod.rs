//! With no settings, a crash or a promotion gives no second holder, and what loses nothing costs no pause.

mod disk;
mod ended_leases;
mod entries;
mod evictions;
mod file;
mod full_syncs;
mod long_leases;
mod power_loss;
mod previous_file;
mod promotions;
mod quarantine_yes;
mod renewed_leases;
mod restarts;
mod sessions;
mod settings;
mod shutdowns;
mod stored;
mod support;
mod time_namespaces;
mod with_replicas;
