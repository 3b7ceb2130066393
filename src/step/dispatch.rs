//! Passes the messages of callbacks to the arbiter.
//!
//! A callback must not write: its write would become part of the command that is running. So a message only changes the
//! arbiter's memory, and the drain writes afterwards. While a command has borrowed the state, messages are postponed.

use crate::state::message::Message;
use crate::state::shared::{clock, postponed_messages, timers};
use crate::state::{self, State};
use crate::waiting::clients::Subject;
use redislock_core::Moment;

/// Applies a message, and schedules a drain if that leaves something to do. In the middle of a command, the message
/// waits for its end.
pub(crate) fn submit(message: Message) {
    let Some(mut state) = state::borrow() else { return postpone(message) };
    let state = &mut *state;
    let now = clock().now();

    state.apply(message, now);
    state.logger.resolve_clients(&mut state.arbiter.log);

    if state.arbiter.has_work(now) || state.clients.has_due() {
        timers().drain_before_sleep();
    }
}

/// Keeps a message until the next command or drain.
pub(crate) fn postpone(message: Message) {
    postponed_messages().push(message);
}

pub(crate) fn has_postponed() -> bool {
    !postponed_messages().is_empty()
}

/// Takes the postponed messages out, oldest first.
pub(crate) fn take_postponed() -> Vec<Message> {
    std::mem::take(&mut *postponed_messages())
}

impl State {
    /// Applies a message to the arbiter and the blocked clients. This writes to no key.
    pub(crate) fn apply(&mut self, message: Message, now: Moment) {
        match message {
            Message::Deferred(event) => self.arbiter.defer(event),
            Message::Removed { key, lock, cause } => self.arbiter.removed(now, key.as_key(), &lock, cause),
            Message::Restored { key, lock, is_evicted } => {
                self.arbiter.restored(now, key.as_key(), &lock, is_evicted);
            }
            Message::Swapped(one, other) => self.arbiter.swapped(one, other),
            Message::Disconnected(connection) => {
                // Its mailboxes now expire sooner, and the drain sets the timer for that.
                if self.arbiter.mailboxes_mut().disconnected(connection, now) {
                    timers().drain_before_sleep();
                }
            }
            Message::Undelivered(completion) => self.arbiter.undo_unless_shown(completion),
            Message::Gone(client) => {
                let subject = self.clients.gone(client);
                self.withdraw(subject, now);
            }
            Message::Answered(client) => {
                let subject = self.clients.answered_otherwise(client);
                self.withdraw(subject, now);
            }
        }
    }

    /// Removes the request of a client that no longer waits. A read needs no clean-up: it sends nothing when it ends.
    fn withdraw(&mut self, subject: Option<Subject>, now: Moment) {
        if let Some(Subject::Request(id)) = subject {
            self.arbiter.forget(id, now);
        }
    }
}
