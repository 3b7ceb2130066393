//! What the server is and does: its clock, its role, its settings, and whether it takes writes.

pub(crate) mod clock;
pub(crate) mod durability;
pub(crate) mod import;
pub(crate) mod key_lookup;
pub(crate) mod links;
pub(crate) mod planned_failover;
pub(crate) mod quarantine;
mod release;
pub(crate) mod replay_rights;
pub(crate) mod resync;
pub(crate) mod role;
pub(crate) mod settings;
pub(crate) mod writes;
