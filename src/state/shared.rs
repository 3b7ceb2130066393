//! The state that callbacks need while [`State`](crate::state::State) is borrowed.
//!
//! A command borrows `State` until it ends, and the server can call the module in the middle of it: opening an expired
//! key deletes that key, and the server reports the deletion at once. Such a callback needs the time and the role, must
//! remember what has happened, and must set a timer to deal with it. So each of these parts is borrowed on its own,
//! and only for a moment.

use super::message::Message;
use crate::ffi::main_thread::MainThread;
use crate::ffi::{Ctx, detached};
use crate::keyspace::KeyspaceState;
use crate::server::clock::Clock;
use crate::server::{client_events, cluster};
use crate::waiting::timers::Timers;
use std::cell::RefMut;
use std::sync::atomic::{AtomicBool, Ordering};

struct Shared {
    clock: Clock,
    is_primary: AtomicBool,
    postponed_messages: MainThread<Vec<Message>>,
    timers: MainThread<Timers>,
    keyspace_state: KeyspaceState,
}

static SHARED: Shared = Shared {
    clock: Clock::new(),
    is_primary: AtomicBool::new(true),
    postponed_messages: MainThread::new(Vec::new()),
    timers: MainThread::new(Timers::new()),
    keyspace_state: KeyspaceState::new(),
};

/// Prepares all parts when the module is loaded.
pub(crate) fn start(ctx: &Ctx) -> Result<(), String> {
    clock().start().map_err(|error| format!("the system has no clock that counts suspend: {error}"))?;

    if !detached::start(ctx) {
        return Err("the server gives no context for timers".to_owned());
    }

    client_events::detect(ctx);
    cluster::detect(ctx);
    set_primary(ctx.flags().is_primary());
    Ok(())
}

pub(crate) fn clock() -> &'static Clock {
    &SHARED.clock
}

/// Whether this server is the primary, according to the last change of role that it has reported.
pub(crate) fn is_primary() -> bool {
    SHARED.is_primary.load(Ordering::Relaxed)
}

pub(crate) fn set_primary(is_primary: bool) {
    SHARED.is_primary.store(is_primary, Ordering::Relaxed);
}

/// The messages that callbacks could not apply at once, oldest first.
pub(crate) fn postponed_messages() -> RefMut<'static, Vec<Message>> {
    SHARED.postponed_messages.borrow()
}

pub(crate) fn timers() -> RefMut<'static, Timers> {
    SHARED.timers.borrow()
}

/// What the module remembers about its keys between two steps, such as the evicted locks.
pub(crate) fn keyspace_state() -> &'static KeyspaceState {
    &SHARED.keyspace_state
}
