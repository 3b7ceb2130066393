//! With no settings, a crash or a promotion gives no second holder, and what loses nothing costs no pause.

mod disk;
mod evictions;
mod file;
mod long_leases;
mod promotions;
mod restarts;
mod settings;
mod support;
