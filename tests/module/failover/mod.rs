//! Replication, changes of the primary, and the rules that keep one holder through them.

mod acknowledgements;
mod confirmations;
mod deposed_primary;
mod forced_syncs;
mod group_changes;
mod long_leases;
mod majority;
mod paused_primary;
mod pending_replies;
mod planned_failovers;
mod promotions;
mod quarantine;
mod quarantined_primary;
mod reclaims;
mod replication;
mod roles;
mod skew;
mod skipped_writes;
mod surplus_replicas;
mod sync_requests;
mod syncs;
