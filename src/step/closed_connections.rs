//! Tells the arbiter about closed connections: their SESSION leases end, and the mailboxes that they have read expire soon.
//!
//! Most servers report each closed connection. Where that report is [not safe](crate::server::client_events), the module
//! remembers the connections that have used SESSION or a mailbox, and checks a few of them at a time, in turn.

use super::dispatch::submit;
use crate::ffi::Ctx;
use crate::ffi::main_thread::MainThread;
use crate::server::client_events;
use crate::state::message::Message;
use redislock_core::{Client, DeferredEvent};
use std::collections::BTreeSet;

/// How many connections are checked before a command, by a timer, and at a tick of the server.
pub(crate) const IN_COMMAND: usize = 4;
pub(crate) const IN_TIMER: usize = 64;
pub(crate) const IN_TICK: usize = 2_000;

static WATCHED: MainThread<Watched> =
    MainThread::new(Watched { ids: BTreeSet::new(), next: 0, suspects: Vec::new() });

struct Watched {
    ids: BTreeSet<u64>,
    /// The next check begins at this id.
    next: u64,
    /// The connections that the next check takes out of turn.
    suspects: Vec<u64>,
}

/// The connection with this client id has closed.
pub(crate) fn report(id: u64) {
    if let Some(session) = Client::bound(id) {
        submit(Message::Deferred(DeferredEvent::Closed(session)));
    }
    if let Some(connection) = Client::new(id) {
        submit(Message::Disconnected(connection));
    }
}

/// Makes sure that the arbiter hears when the caller's connection closes.
pub(crate) fn watch(ctx: &Ctx) {
    if !client_events::are_safe()
        && let Some(id) = ctx.connection()
    {
        WATCHED.borrow().ids.insert(id);
    }
}

/// Has the next check look at a connection that is probably about to close.
pub(crate) fn suspect(id: u64) {
    let mut watched = WATCHED.borrow();

    if watched.ids.contains(&id) {
        watched.suspects.push(id);
    }
}

/// Checks the suspects and `count` other connections, and reports those that have closed.
#[inline]
pub(crate) fn check(count: usize) {
    if !client_events::are_safe() {
        poll(count);
    }
}

#[cold]
fn poll(count: usize) {
    let closed = WATCHED.borrow().take_closed(count);
    closed.into_iter().for_each(report);
}

impl Watched {
    fn take_closed(&mut self, count: usize) -> Vec<u64> {
        let mut closed = std::mem::take(&mut self.suspects);
        closed.retain(|id| !Ctx::has_client(*id));

        for id in self.ids.range(self.next..).chain(self.ids.range(..self.next)).take(count) {
            self.next = id + 1;

            if !Ctx::has_client(*id) {
                closed.push(*id);
            }
        }

        closed.retain(|id| self.ids.remove(id));
        closed
    }
}
