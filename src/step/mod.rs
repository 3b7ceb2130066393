//! One command or drain, from start to end: it borrows the state, opens keys for the core, and carries out the results.
//!
//! The order at the end matters. First the keys are closed, then waiters are answered and timers are set. Keyspace
//! events are published last, because a module that receives one may send LOCK commands and change keys.
//!
//! Before a step asks the core, it catches up on what has happened since the last one:
//!
//! | file | what has happened |
//! |---|---|
//! | `dispatch.rs` | a callback has sent a message |
//! | `removals.rs` | another command or an expiry has removed a lock |
//! | `closed_connections.rs` | a connection has closed |
//! | `recovery.rs` | the server has restarted, and the lease file has leases that the keys lack |

pub(crate) mod closed_connections;
pub(crate) mod dispatch;
pub(crate) mod recovery;
pub(crate) mod removals;

use crate::ffi::{QueryCtx, ReadCtx, Str, WriteCtx};
use crate::keyspace::keys::{Keys, Scope};
use crate::reply::Error;
use crate::server::clock::Time;
use crate::server::{lease_file, writes};
use crate::state::shared::{clock, is_primary, keyspace_state};
use crate::state::{self, State};
use crate::waiting::clients::Subject;
use redislock_core::lease_file::Unrecovered;
use redislock_core::{Arbiter, DeferredEvent, Keyspace, Moment, Now, Read, WaiterId};
use std::cell::RefMut;

/// The core's transaction over the server's keys.
pub(crate) type Transaction<'t, 'a> = redislock_core::Transaction<'t, Keys<'a>>;

pub(crate) struct Step<'a> {
    pub(crate) ctx: &'a WriteCtx,
    state: RefMut<'static, State>,
    pub(crate) keys: Keys<'a>,
    pub(crate) now: Now,
}

/// Runs a command that is one transaction, and whose reply does not wait. `named` are the command's keys.
pub(crate) fn transact<'a, T>(
    ctx: &'a WriteCtx,
    named: &'a [Str<'a>],
    request: impl FnOnce(&mut Transaction<'_, 'a>) -> T,
) -> Result<T, Error> {
    let mut step = Step::of_command(ctx, named)?;
    let result = step.request(request);
    step.end();

    Ok(result)
}

/// Brings the state up to date, and borrows it. `named` are the keys of the running command.
#[inline(always)]
fn current_state(ctx: &QueryCtx, named: &[Str<'_>]) -> Option<(RefMut<'static, State>, Time)> {
    closed_connections::check(closed_connections::IN_COMMAND);
    removals::catch_up(ctx, removals::Slots::Of(named));

    let time = clock().read();
    let mut state = state::borrow()?;
    state.arbiter.quarantine = state.quorum.quarantine_end();

    let renewal_limit = state.renewal_limit(time.now.at);
    state.arbiter.limit_renewals(renewal_limit);

    Some((state, time))
}

impl<'a> Step<'a> {
    /// Begins the step of a command that may write. `named` are its keys.
    ///
    /// # Errors
    /// On a replica, even on a writable one: only the primary decides who holds a lock.
    #[inline(always)]
    pub(crate) fn of_command(ctx: &'a WriteCtx, named: &'a [Str<'a>]) -> Result<Self, Error> {
        if !is_primary() {
            return Err(Error::new(
                "READONLY locks can't be changed on a replica. Send the command to the primary",
            ));
        }
        if writes::are_lost_in_scripts(ctx) {
            return Err(Error::new(
                "ERR LOCK commands can't be used in scripts while lua-replicate-commands is no: replicas would lose the lock",
            ));
        }

        if lease_file::has_unrecovered() {
            Self::recover_named_leases(ctx, named);
        }

        Self::begin(ctx, named).ok_or(Error::BUSY)
    }

    #[cold]
    fn recover_named_leases(ctx: &'a WriteCtx, named: &'a [Str<'a>]) {
        if let Some(mut step) = Self::begin(ctx, named) {
            step.recover_leases(&recovery::of_command(ctx, named));
            step.end();
        }
    }

    /// Begins a step; `None` while another one runs. A step is large, so it is built in its caller and not copied there.
    #[inline(always)]
    pub(crate) fn begin(ctx: &'a WriteCtx, named: &'a [Str<'a>]) -> Option<Self> {
        let (mut state, time) = current_state(ctx, named)?;

        let scope = Scope { ctx, named, is_primary: is_primary(), keyspace_state: keyspace_state() };
        let keys = Keys::new(scope, time, std::mem::take(&mut state.record_buffer));

        Some(Self { ctx, state, keys, now: time.now })
    }

    /// Runs one transaction of the core, with the hand-offs that follow from it.
    pub(crate) fn request<T>(&mut self, request: impl FnOnce(&mut Transaction<'_, 'a>) -> T) -> T {
        let mut transaction = self.state.arbiter.begin(&mut self.keys, self.now);
        let result = request(&mut transaction);
        transaction.end();

        result
    }

    /// The arbiter, for what needs no key.
    pub(crate) fn arbiter(&mut self) -> &mut Arbiter {
        &mut self.state.arbiter
    }

    /// The whole state, for what needs no key.
    pub(crate) fn state(&mut self) -> &mut State {
        &mut self.state
    }

    /// Restores the locks that the server has evicted or expired too early. That only undoes a write of the server, so
    /// it is allowed even while the server refuses the writes of clients.
    pub(crate) fn restore_locks(&mut self) {
        self.keys.replicate_evicted();

        if self.state.persistence.load.has_work() {
            self.state.persistence.load.append_to_aof(self.ctx, clock().read());
            self.keys.select_again();
        }

        // Opening a key restores its lock.
        let evicted = keyspace_state().evicted().pending_keys();
        for key in evicted {
            self.keys.open(key.as_key());
        }
    }

    /// Recovers leases of the lease file.
    pub(crate) fn recover_leases(&mut self, leases: &[Unrecovered]) {
        recovery::recover(&mut self.state, &mut self.keys, self.now, leases);
    }

    /// Ends the leases that have expired, and hands off all locks that are free.
    pub(crate) fn end_leases_and_hand_off(&mut self) {
        let expired = keyspace_state().expiries().take_expired(self.now.at);

        // Such a key may have another type by now. Then there is no lease to end.
        self.request(|transaction| expired.iter().for_each(|key| _ = transaction.refresh(key.as_key())));
        self.state.arbiter.hand_off_due(&mut self.keys, self.now);
    }

    /// Blocks the caller until its request has a reply.
    ///
    /// # Errors
    /// If the server refuses that. The request is withdrawn then.
    pub(crate) fn block(&mut self, id: WaiterId) -> Result<(), Error> {
        if self.state.clients.block(self.ctx, Subject::Request(id)) {
            return Ok(());
        }

        self.state.arbiter.forget(id, self.now.at);
        Err(Error::new("ERR the server can't block this client"))
    }

    /// Blocks the caller until its mailbox has an outcome. Returns whether that was possible.
    pub(crate) fn block_read(&mut self, read: Read) -> bool {
        self.state.clients.block(self.ctx, Subject::Read(read))
    }

    #[inline(always)]
    pub(crate) fn end(mut self) {
        self.close_and_answer();

        drop(self.state);
        self.keys.publish();
    }

    fn close_and_answer(&mut self) {
        self.keys.close();
        std::mem::swap(&mut self.state.record_buffer, self.keys.record_buffer());

        if !self.keys.replaced.is_empty() {
            self.report_replaced();
        }

        if dispatch::has_postponed() || self.state.arbiter.has_results() {
            self.state.answer_waiters(self.ctx, self.now.at);
        }
        self.state.set_timers(self.now.at);
    }

    #[cold]
    fn report_replaced(&mut self) {
        for key in self.keys.replaced.drain(..) {
            self.state.arbiter.defer(DeferredEvent::Key(key));
        }
    }
}

impl State {
    /// Applies the messages that callbacks have postponed, completes LOCK.LOG, and answers the waits that have ended.
    pub(crate) fn answer_waiters(&mut self, ctx: &ReadCtx, now: Moment) {
        for message in dispatch::take_postponed() {
            self.apply(message, now);
        }

        self.arbiter.report_late();
        self.logger.resolve_clients(&mut self.arbiter.log);

        for completion in self.arbiter.take_completions() {
            self.complete(ctx, completion, now);
        }
        self.wake_readers();
    }
}
