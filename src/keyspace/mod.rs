//! The server's keys: how locks lie in them, and how they travel.

mod deadlines;
mod events;
pub(crate) mod keys;
pub(crate) mod loading;
pub(crate) mod removal;
pub(crate) mod restore;
pub(crate) mod slots;
