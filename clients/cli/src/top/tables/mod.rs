//! Turns a view into tables. `open_lock` has those of one lock's page, and the others form the main page.

pub(crate) mod durations;
pub(crate) mod holds;
pub(crate) mod incidents;
mod numbering;
pub(crate) mod open_lock;
pub(crate) mod queues;
pub(crate) mod servers;
