//! The rules of docs/commands.md as stories. `../story.rs` explains their language; read `holding.rs` first.

mod events;
mod fences;
mod holding;
mod log;
mod sessions;
mod several;
mod sharing;
mod waiting;

use super::story::check;
