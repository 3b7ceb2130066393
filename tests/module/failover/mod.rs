//! Replication, changes of the primary, and the rules that keep one holder through them.

mod acknowledgements;
mod confirmations;
mod deposed_primary;
mod group_changes;
mod long_leases;
mod paused_primary;
mod planned_failovers;
mod promotions;
mod quarantine;
mod reclaims;
mod replication;
mod roles;
mod skew;
mod skipped_writes;
mod syncs;
