//! No user gains another's rights through the module.
//!
//! In these tests, Anna is a restricted ACL user, and Ben is a bystander whose keys and connection she must not reach.
//! `table` tries every command in every context. The other files show single faults, each beside its ordinary case.

mod disconnects;
mod inner_commands;
mod owners;
mod permissions;
mod support;
mod table;
