//! redislock: distributed locks that Redis itself understands.
//!
//! A module for the server: native commands that take, renew, nest and release locks, atomically and without scripts.
//! What a lock is and who gets it is decided in `redislock-core`. This crate reads arguments, asks the core, and
//! carries out its decisions in the server. `docs/commands.md` describes the commands, `ARCHITECTURE.md` the design.
//!
//! The modules, each of which uses only those after it:
//!
//! - `callbacks`: everything that the server tells the module
//! - `commands`: one file for each command
//! - `drain`: what happens without a command: leases and waits that end, locks that are handed off
//! - `majority`: with the setting `replicas`, asks the replicas to confirm grants
//! - `step`: transactions of the core, with the server's keys and clients
//! - `held`: answers that wait for that
//! - `state`: what is not in the keys themselves
//! - `logging`: what the module writes to the server's log
//! - `waiting`: blocked clients and timers
//! - `keyspace`: keys, records, and locks as bytes
//! - `reply`: replies and errors
//! - `server`: clock, settings, role, and whether the server takes writes
//! - `ffi`: the server's API, and all unsafe code

mod callbacks;
mod commands;
mod confirmation;
mod drain;
mod ffi;
mod keyspace;
mod logging;
mod majority;
mod reply;
mod server;
mod state;
mod step;
mod waiting;

use ffi::string::Argv;
use ffi::{Ctx, config, data_type, events, info};
use server::{quarantine, settings};

/// Rust's allocations are the server's, so that INFO MEMORY and `maxmemory` count them. Unit tests have no server.
#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: redis_module::alloc::RedisAlloc = redis_module::alloc::RedisAlloc;

ffi::load::entry_point!(crate::load);

/// Registers everything with the server that loads the module, or says why it can't be.
fn load(ctx: Ctx<'_>, args: Argv<'_>) -> Result<(), String> {
    settings::read_arguments(args)?;
    state::start(ctx)?;
    ffi::callbacks::set(&callbacks::Module);
    let took = |what: &str, took: bool| if took { Ok(()) } else { Err(format!("the server refuses {what}")) };
    took("the data type 'redislock'", data_type::register(ctx))?;
    commands::register(ctx)?;
    took("the settings", config::register(ctx, &settings::SETTINGS))?;
    majority::start(ctx)?;
    quarantine::started(ctx);
    took("the INFO section", info::register(ctx))?;
    took("the event subscriptions", events::subscribe(ctx))?;
    logging::log_startup(ctx);
    Ok(())
}
