//! One step of the module in the server: it opens keys for transactions of the core, and carries out what they decide.
//!
//! The end is explicit. First the keys are closed, then waiters are answered and timers are set. Events are published
//! last, because a module that receives one may send LOCK commands and change keys.

use crate::confirmation::{Unconfirmed, fault_of};
use crate::ffi::{Ctx, Str};
use crate::keyspace::keys::Keys;
use crate::keyspace::removal::{self, Removal};
use crate::keyspace::restore;
use crate::logging;
use crate::reply::{Error, Reply};
use crate::server::{clock, import, quarantine, role, settings, writes};
use crate::state::{self, State};
use crate::waiting::clients::{PendingReply, Subject};
use crate::waiting::inbox::{self, Message};
use crate::waiting::{mailboxes, timers};
use redislock_core::{
    BreakCause, Completion, DeferredEvent, Engine, Key, Keyspace, Millis, Now, Provisional, Read, WaiterId,
};
use std::cell::RefMut;

/// What a request asks: the core's transaction over the server's keys.
pub(crate) type Locks<'t, 'a> = redislock_core::Transaction<'t, Keys<'a>>;

pub(crate) struct Step<'a> {
    ctx: Ctx<'a>,
    state: RefMut<'static, State>,
    pub(crate) keys: Keys<'a>,
    pub(crate) now: Now,
}

/// Carries out one request of a command. `named` are the command's keys.
pub(crate) fn transact<'a, T>(
    ctx: Ctx<'a>,
    named: &'a [Str<'a>],
    request: impl FnOnce(&mut Locks<'_, 'a>) -> T,
) -> Result<T, Error> {
    let mut step = Step::of_command(ctx, named)?;
    let answer = step.request(request);
    step.end();
    Ok(answer)
}

impl<'a> Step<'a> {
    /// Begins the step of a command that may write. `named` are its keys.
    ///
    /// The server lets no client write to a replica, unless it is told to. Locks can't be had there even then: the
    /// primary decides.
    pub(crate) fn of_command(ctx: Ctx<'a>, named: &'a [Str<'a>]) -> Result<Self, Error> {
        if !role::is_primary() {
            return Err(Error::new("READONLY locks can't be changed on a replica"));
        }
        if writes::are_lost_in_scripts(ctx) {
            return Err(Error::new(
                "ERR LOCK commands can't be used in scripts while lua-replicate-commands is no: replicas would lose the lock",
            ));
        }
        Self::begin(ctx, named).ok_or(Error::BUSY)
    }

    /// Begins a step; `None` while another one runs.
    pub(crate) fn begin(ctx: Ctx<'a>, named: &'a [Str<'a>]) -> Option<Self> {
        catch_up();
        let (now, offset) = clock::now();
        let mut state = state::borrow()?;
        state.engine.max_waiters = usize::try_from(settings::MAX_WAITERS.get()).unwrap_or(usize::MAX);
        state.engine.quarantine = quarantine::until();
        state.engine.log.max_len = usize::try_from(settings::LOG_MAX_LEN.get()).unwrap_or(usize::MAX);
        state.engine.log.long_wait = Some(settings::LOG_WAIT.get()).filter(|wait| *wait > 0);
        Some(Self { ctx, state, keys: Keys::new(ctx, now.at, offset, named), now })
    }

    pub(crate) fn request<T>(&mut self, request: impl FnOnce(&mut Locks<'_, 'a>) -> T) -> T {
        let mut locks = self.state.engine.begin(&mut self.keys, self.now);
        let answer = request(&mut locks);
        locks.end();
        answer
    }

    /// The engine itself, for what concerns no key.
    pub(crate) fn engine(&mut self) -> &mut Engine {
        &mut self.state.engine
    }

    /// The whole state, for what concerns no key.
    pub(crate) fn state(&mut self) -> &mut State {
        &mut self.state
    }

    /// With the setting `replicas`: whether a grant or a renewal may be made now.
    pub(crate) fn admit(&self) -> Result<(), Error> {
        self.state.quorum.admit(self.now.at).map_err(|refusal| fault_of(refusal).into())
    }

    /// Holds the answer to a request for a lock back, until the replicas have confirmed it.
    pub(crate) fn hold_completion(&mut self, completion: Completion, provisional: Provisional) {
        self.state
            .hold(Unconfirmed { answer: PendingReply::Completion(completion), provisional }, self.now.at);
    }

    /// Blocks the caller, and sends this reply when the replicas have confirmed it.
    pub(crate) fn hold_reply(&mut self, reply: Reply, provisional: Provisional) -> Result<Reply, Error> {
        let id = self.state.engine.new_waiter_id();
        if !self.block(id) {
            return Err(Error::new("ERR the server can't block this client"));
        }

        self.state.hold(Unconfirmed { answer: PendingReply::Reply(id, Ok(reply)), provisional }, self.now.at);
        Ok(Reply::Sent)
    }

    /// Puts the locks back that the server has taken away. That only undoes a write of the server, so it is right even
    /// while the server takes no writes from clients.
    pub(crate) fn restore_locks(&mut self) {
        self.keys.record_lost();
        for key in restore::lost() {
            self.keys.open(key.as_key());
        }
    }

    pub(crate) fn end_leases_and_hand_off(&mut self) {
        let ended = restore::ended(self.now.at);
        // What lies at such a key now may be of another type. Then there is nothing to end.
        self.request(|locks| ended.iter().for_each(|key| _ = locks.refresh(key.as_key())));
        self.state.engine.hand_off_due(&mut self.keys, self.now);
    }

    /// Blocks the caller, whose request waits. Returns whether that was possible; if not, the request is gone.
    pub(crate) fn block(&mut self, id: WaiterId) -> bool {
        let blocked = self.state.clients.block(self.ctx, Subject::Request(id));
        if !blocked {
            self.state.engine.forget(id, self.now.at);
        }
        blocked
    }

    /// Blocks the caller, whose read waits for an outcome. Returns whether that was possible.
    pub(crate) fn block_read(&mut self, read: Read) -> bool {
        self.state.clients.block(self.ctx, Subject::Read(read))
    }

    pub(crate) fn end(mut self) {
        self.keys.close();
        for key in std::mem::take(&mut self.keys.replaced) {
            self.state.engine.defer(DeferredEvent::Key(key));
        }
        self.state.settle(self.now);
        timers::set(&self.state.engine, &self.state.clients, self.now.at);
        drop(self.state);
        self.keys.publish();
    }
}

impl State {
    /// Takes in what callbacks left behind meanwhile, and what waiters are answered.
    pub(crate) fn settle(&mut self, now: Now) {
        for message in inbox::take() {
            self.receive(message, now.at);
        }
        self.engine.report_late();
        logging::resolve_clients(&mut self.engine.log);

        for mut completion in self.engine.take_completions() {
            if settings::REPLICAS.is_on()
                && let Some(provisional) =
                    self.engine.make_provisional(&mut completion, now.at, mailboxes::lease_of)
            {
                self.hold(Unconfirmed { answer: PendingReply::Completion(completion), provisional }, now.at);
            } else {
                self.deliver(PendingReply::Completion(completion), now.at);
            }
        }

        self.wake_readers();
    }

    /// Answers the reads whose mailboxes have outcomes, or whose time is over.
    pub(crate) fn wake_readers(&mut self) {
        for read in self.engine.mailboxes_mut().take_woken() {
            self.clients.decide(PendingReply::Read(read));
        }
    }

    /// Does what a callback has learned.
    pub(crate) fn receive(&mut self, message: Message, now: Millis) {
        let gone = match message {
            Message::DeferredEvent(event) => return self.engine.defer(event),
            Message::Removed(key, lock, cause) => {
                return self.engine.removed(now, key.as_key(), &lock, cause);
            }
            Message::Restored { key, lock, is_evicted } => {
                return self.engine.restored(now, key.as_key(), &lock, is_evicted);
            }
            Message::Swapped(one, other) => return self.engine.swapped(one, other),
            Message::Disconnected(connection) => {
                if self.engine.mailboxes_mut().disconnected(connection, now) {
                    // The drain sets the timer for the earlier expiry.
                    timers::drain_before_sleep();
                }
                return;
            }
            Message::Undelivered(completion) => return self.engine.undo_unless_shown(completion),
            Message::Gone(client) => self.clients.gone(client),
            Message::Answered(client) => self.clients.answered_otherwise(client),
        };

        // A read without a client needs no clean-up: it sends nothing when it ends.
        if let Some(Subject::Request(id)) = gone {
            self.engine.forget(id, now);
        }
    }
}

/// A lock has left its key for good, by these means; `None` if it lives on at another key.
pub(crate) fn report_removal(removal: Option<Removal>, cause: Option<BreakCause>) {
    let Some(removal) = removal else { return };
    let name = removal.name().as_bytes();
    let Some(db) = removal.db else {
        // Redis 6.2 does not tell the database of a lock that another value replaced.
        return submit(Message::DeferredEvent(DeferredEvent::Name(name.into())));
    };
    let key = Key { db, name }.to_buf();
    if let Some(cause) = cause.filter(|cause| !removal.is_moved || *cause != BreakCause::Deletion) {
        // The server also removes the locks of a slot that has moved. It can't be asked about that while it removes a key.
        let may_have_moved = role::is_cluster() && removal.lock.latest() > clock::now().0.at;
        let removed = Message::Removed(key.clone(), removal.lock, cause);
        if may_have_moved { inbox::post(removed) } else { submit(removed) }
    }
    submit(Message::DeferredEvent(DeferredEvent::Key(key)));
}

/// Takes in what callbacks have left behind: a lock that no event has followed, so that another value has replaced it,
/// and what happened while a command only looked.
pub(crate) fn catch_up() {
    report_removal(removal::unexplained(), Some(BreakCause::Replacement));
    for message in inbox::take() {
        // Nobody broke a lock that has moved with its slot.
        if !matches!(&message, Message::Removed(key, ..) if import::is_elsewhere(key.as_key())) {
            submit(message);
        }
    }
}

/// Takes in what a callback has learned, and calls for a drain if there is something to do. While a step runs,
/// the message waits for its end.
pub(crate) fn submit(message: Message) {
    let Some(mut state) = state::borrow() else { return inbox::post(message) };
    let now = clock::now().0.at;
    state.receive(message, now);
    logging::resolve_clients(&mut state.engine.log);
    if state.engine.has_work(now) || state.clients.has_due() {
        timers::drain_before_sleep();
    }
}
