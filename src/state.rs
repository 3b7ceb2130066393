//! The module's state: the engine of the core, and the clients that wait.

use crate::confirmation::Unconfirmed;
use crate::ffi::Ctx;
use crate::ffi::detached;
use crate::ffi::main_thread::MainThread;
use crate::server::{clock, role, settings};
use crate::waiting::clients::{Clients, PendingReply};
use once_cell::sync::OnceCell;
use redislock_core::quorum::Quorum;
use redislock_core::{Engine, Millis};
use std::cell::RefMut;

static STATE: OnceCell<MainThread<State>> = OnceCell::new();

/// Everything that is not in the keys themselves.
pub(crate) struct State {
    pub(crate) engine: Engine,
    pub(crate) clients: Clients,
    pub(crate) quorum: Quorum<Unconfirmed>,
    /// How many answers have become errors because the replicas did not confirm them.
    pub(crate) unconfirmed: u64,
}

pub(crate) fn start(ctx: Ctx<'_>) -> Result<(), String> {
    clock::start().map_err(|error| format!("the system has no clock that counts suspend: {error}"))?;
    if !detached::start(ctx) {
        return Err("the server gives no context for timers".to_owned());
    }
    role::start(ctx);

    let state = State {
        engine: Engine::default(),
        clients: Clients::new(ctx),
        quorum: Quorum::new(settings::of_quorum(), role::is_primary()),
        unconfirmed: 0,
    };
    STATE.get_or_init(|| MainThread::new(state));
    Ok(())
}

impl State {
    /// Gives an answer to its mailbox or to its blocked client. A grant for a client that is gone is undone.
    pub(crate) fn deliver(&mut self, answer: PendingReply, now: Millis) {
        let unposted = match answer {
            PendingReply::Completion(completion) => {
                self.engine.post(completion, now).map(PendingReply::Completion)
            }
            other => Some(other),
        };

        if let Some(PendingReply::Completion(undelivered)) =
            unposted.and_then(|answer| self.clients.decide(answer))
        {
            self.engine.undo_unless_shown(undelivered);
        }
    }
}

/// The state, for as long as the guard lives. `None` while a transaction uses it: then another module, or a callback of
/// the server, calls from within.
pub(crate) fn borrow() -> Option<RefMut<'static, State>> {
    STATE.get().and_then(MainThread::try_borrow)
}
