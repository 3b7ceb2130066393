//! What the server is and does: its clock, its role, its settings, and whether it takes writes.

pub(crate) mod clock;
pub(crate) mod import;
pub(crate) mod quarantine;
pub(crate) mod role;
pub(crate) mod settings;
pub(crate) mod writes;
