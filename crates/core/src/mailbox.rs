//! Mailboxes let any number of requests wait without blocking their connections.
//!
//! A request names a mailbox and an id. When its wait ends, the outcome goes to the mailbox, and one blocking read
//! fetches the outcomes of all requests. This file keeps the books; `engine/reads.rs` connects them to locks and queues.
//!
//! ```text
//! request:   waiting --> outcome --> sent --> acknowledged --> forgotten
//!                                     ^ |
//!                                     +-+ every read sends it again
//!
//! mailbox:   idle <--> a read is blocked
//!             |
//!             +--> expired
//! ```
//!
//! Outcomes are numbered from 1. A cursor is the number of the last outcome that the client has processed.

use crate::request::{Completion, Fault, User, WaiterId};
use crate::session::Client;
use crate::time::Millis;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// The longest time for which a read blocks, in milliseconds. Reads are the client's sign of life, so they must recur.
pub const READ_MAX: u64 = 2_000;

/// How long a mailbox lives after its last read has ended, in milliseconds.
pub(crate) const IDLE_MAX: u64 = 5_000;

/// How long it lives after the connection of its last read has closed, in milliseconds. That is enough to reconnect,
/// and it bounds the time for which a killed process holds up a queue.
pub(crate) const DISCONNECTED_MAX: u64 = 2_000;

/// The most outcomes in one reply, so that a read never stalls the server.
pub(crate) const OUTCOMES_MAX: usize = 1_000;

/// How many acknowledged request ids a mailbox remembers, to recognize a late repeat.
const REMEMBERED_IDS: usize = 256;

/// The number of a mailbox. A server uses each number once, and never uses 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MailboxId(pub u64);

/// The id that a client gives a request. The outcome carries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// Where the outcome of a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    /// The mailbox.
    pub mailbox: MailboxId,
    /// The id of the request.
    pub request: RequestId,
    /// The user that sent the request. The mailboxes of other users don't exist for it.
    pub user: User,
}

/// One read of a mailbox, from its arrival to its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Read {
    /// The mailbox.
    pub mailbox: MailboxId,
    /// The cursor that the client sent.
    pub(crate) cursor: u64,
    /// Counts the reads of the mailbox. Only the latest one delivers outcomes.
    number: u64,
    /// Lease times in the reply count from here. The client knows a time before this one: when it sent the read.
    pub(crate) arrived: Millis,
}

/// The end of a wait, until the client acknowledges it.
#[derive(Clone, Debug)]
pub(crate) struct PostedOutcome {
    pub(crate) request: RequestId,
    pub(crate) completion: Completion,
}

/// What a mailbox leaves behind.
pub(crate) struct Remains {
    /// The requests that still wait.
    pub(crate) waiters: Vec<WaiterId>,
    /// The outcomes that were sent, but not acknowledged.
    pub(crate) sent: Vec<PostedOutcome>,
    /// The outcomes that no read has sent.
    pub(crate) unsent: Vec<PostedOutcome>,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
struct Mailbox {
    user: User,
    /// The requests that wait, and those whose outcome is not acknowledged yet (`None`).
    requests: BTreeMap<RequestId, Option<WaiterId>>,
    /// The outcomes after the acknowledged one, oldest first.
    entries: VecDeque<PostedOutcome>,
    /// The highest cursor that the client has sent.
    acknowledged: u64,
    /// How many of the letters a read has sent.
    sent: usize,
    acknowledged_ids: VecDeque<RequestId>,
    /// The number of the latest read.
    reads: u64,
    /// The connection of the latest read.
    connection: Option<Client>,
    blocked: Option<Read>,
    /// When the blocked read times out; without one, when the mailbox expires.
    due: Millis,
}

/// All mailboxes of the server.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub struct Mailboxes {
    all: BTreeMap<MailboxId, Mailbox>,
    addresses: BTreeMap<WaiterId, Address>,
    by_connection: BTreeSet<(Client, MailboxId)>,
    by_due: BTreeSet<(Millis, MailboxId)>,
    /// Blocked reads that must be answered now.
    woken: Vec<Read>,
    /// The number of unacknowledged outcomes in all mailboxes.
    entries: usize,
    last_id: u64,
}

/// Questions.
impl Mailboxes {
    /// How many mailboxes there are.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// How many outcomes are not acknowledged yet.
    pub fn outcomes(&self) -> usize {
        self.entries
    }

    /// When the next read times out or the next mailbox expires.
    pub fn next_due(&self) -> Option<Millis> {
        self.by_due.first().map(|(due, _)| *due)
    }

    /// Whether this user has this mailbox.
    pub(crate) fn exists(&self, id: MailboxId, user: User) -> bool {
        self.all.get(&id).is_some_and(|mailbox| mailbox.user == user)
    }

    /// Whether a request with this address was queued before.
    pub(crate) fn is_repeat(&self, address: Address) -> bool {
        let Some(mailbox) = self.all.get(&address.mailbox) else {
            return false;
        };

        let is_known = mailbox.requests.contains_key(&address.request)
            || mailbox.acknowledged_ids.contains(&address.request);

        is_known && mailbox.user == address.user
    }
}

/// Requests and their outcomes.
impl Mailboxes {
    /// Directs the outcome of a waiter to a mailbox that exists.
    pub(crate) fn expect(&mut self, waiter: WaiterId, address: Address) {
        if let Some(mailbox) = self.all.get_mut(&address.mailbox) {
            mailbox.requests.insert(address.request, Some(waiter));
            self.addresses.insert(waiter, address);
        }
    }

    /// Puts the decision about a waiter into its mailbox. Returns the decision if the waiter has no mailbox.
    pub(crate) fn post(&mut self, completion: Completion, now: Millis) -> Option<Completion> {
        let Some(address) = self.addresses.remove(&completion.waiter) else {
            return Some(completion);
        };
        let Some(mailbox) = self.all.get_mut(&address.mailbox) else {
            return Some(completion);
        };

        mailbox.requests.insert(address.request, None);
        mailbox.entries.push_back(PostedOutcome { request: address.request, completion });
        self.entries += 1;

        self.wake(address.mailbox, now);
        None
    }
}

/// Reads.
impl Mailboxes {
    /// Creates a mailbox.
    pub(crate) fn open(&mut self, user: User, connection: Option<Client>, now: Millis) -> MailboxId {
        self.last_id += 1;
        let id = MailboxId(self.last_id);

        let mailbox = Mailbox {
            user,
            requests: BTreeMap::new(),
            entries: VecDeque::new(),
            acknowledged: 0,
            sent: 0,
            acknowledged_ids: VecDeque::new(),
            reads: 0,
            connection: None,
            blocked: None,
            due: now,
        };
        self.all.insert(id, mailbox);

        self.set_connection(id, connection);
        self.set_due(id, now, IDLE_MAX);
        id
    }

    /// Acknowledges the outcomes up to `cursor`, ends the previous read, and begins a new one.
    ///
    /// # Errors
    /// [`Fault::NoMailbox`], and [`Fault::Cursor`] for a cursor that no reply has had. Nothing has changed then.
    pub fn begin_read(
        &mut self,
        id: MailboxId,
        user: User,
        cursor: u64,
        connection: Option<Client>,
        now: Millis,
    ) -> Result<Read, Fault> {
        let mailbox = self.all.get_mut(&id).filter(|mailbox| mailbox.user == user).ok_or(Fault::NoMailbox)?;

        let highest = mailbox.acknowledged + mailbox.sent as u64;
        if cursor > highest {
            return Err(Fault::Cursor { highest });
        }

        while mailbox.acknowledged < cursor {
            mailbox.acknowledge_oldest();
            self.entries -= 1;
        }

        mailbox.reads += 1;
        let read = Read { mailbox: id, cursor, number: mailbox.reads, arrived: now };

        self.woken.extend(mailbox.blocked.take());
        self.set_connection(id, connection);
        self.set_due(id, now, IDLE_MAX);
        Ok(read)
    }

    /// Lets a read that has just begun wait for an outcome, for `millis` or [`READ_MAX`]. Returns `false` if there is an
    /// outcome already. Otherwise [`take_woken`](Self::take_woken) returns the read when it must be answered.
    pub fn block(&mut self, read: Read, millis: u64) -> bool {
        let Some(mailbox) = self.all.get_mut(&read.mailbox).filter(|mailbox| mailbox.entries.is_empty())
        else {
            return false;
        };

        mailbox.blocked = Some(read);
        self.set_due(read.mailbox, read.arrived, millis.min(READ_MAX));
        true
    }

    /// Takes out the blocked reads that must be answered now.
    pub fn take_woken(&mut self) -> Vec<Read> {
        core::mem::take(&mut self.woken)
    }

    /// Marks the letters for the reply to a read as sent. Returns them, and the cursor that acknowledges them.
    pub(crate) fn send(&mut self, read: Read) -> Result<(Vec<PostedOutcome>, u64), Fault> {
        let mailbox = self.all.get_mut(&read.mailbox).ok_or(Fault::NoMailbox)?;

        // The client has given this read up. A grant in its reply could not be undone any more.
        if mailbox.reads != read.number {
            return Ok((Vec::new(), read.cursor));
        }

        let entries: Vec<PostedOutcome> = mailbox.entries.iter().take(OUTCOMES_MAX).cloned().collect();
        let cursor = mailbox.acknowledged + entries.len() as u64;
        mailbox.sent = entries.len();

        Ok((entries, cursor))
    }

    /// Ends the blocked read of a mailbox, if there is one.
    fn wake(&mut self, id: MailboxId, now: Millis) -> bool {
        let Some(read) = self.all.get_mut(&id).and_then(|mailbox| mailbox.blocked.take()) else {
            return false;
        };

        self.woken.push(read);
        self.set_due(id, now, IDLE_MAX);
        true
    }
}

/// The end of a mailbox.
impl Mailboxes {
    /// A connection has closed. The mailboxes that it has read last expire soon, unless another connection reads them.
    /// Returns whether there were any.
    pub fn disconnected(&mut self, connection: Client, now: Millis) -> bool {
        let range = (connection, MailboxId(0))..=(connection, MailboxId(u64::MAX));
        let ids: Vec<MailboxId> = self.by_connection.range(range).map(|(_, id)| *id).collect();

        for id in &ids {
            let Some(mailbox) = self.all.get_mut(id) else { continue };

            let time_left = match mailbox.blocked.take() {
                Some(_) => DISCONNECTED_MAX,
                None => mailbox.due.since(now).min(DISCONNECTED_MAX),
            };

            self.set_connection(*id, None);
            self.set_due(*id, now, time_left);
        }

        !ids.is_empty()
    }

    /// Wakes the reads that have timed out, up to the next mailbox that has expired. Returns that mailbox.
    pub(crate) fn next_expired(&mut self, now: Millis) -> Option<MailboxId> {
        while let Some((_, id)) = self.by_due.first().copied().filter(|(due, _)| *due <= now) {
            if !self.wake(id, now) {
                return Some(id);
            }
        }

        None
    }

    /// The ids of all mailboxes.
    pub(crate) fn ids(&self) -> Vec<MailboxId> {
        self.all.keys().copied().collect()
    }

    /// Removes a mailbox. A read that is blocked on it is woken, and finds no mailbox.
    pub(crate) fn remove(&mut self, id: MailboxId) -> Option<Remains> {
        self.set_connection(id, None);

        let mailbox = self.all.remove(&id)?;
        self.by_due.remove(&(mailbox.due, id));
        self.woken.extend(mailbox.blocked);
        self.entries -= mailbox.entries.len();

        let waiters: Vec<WaiterId> = mailbox.requests.into_values().flatten().collect();
        for waiter in &waiters {
            self.addresses.remove(waiter);
        }

        let mut sent = Vec::from(mailbox.entries);
        let unsent = sent.split_off(mailbox.sent);

        Some(Remains { waiters, sent, unsent })
    }

    fn set_connection(&mut self, id: MailboxId, connection: Option<Client>) {
        let Some(mailbox) = self.all.get_mut(&id).filter(|mailbox| mailbox.connection != connection) else {
            return;
        };

        if let Some(old) = core::mem::replace(&mut mailbox.connection, connection) {
            self.by_connection.remove(&(old, id));
        }
        if let Some(new) = connection {
            self.by_connection.insert((new, id));
        }
    }

    fn set_due(&mut self, id: MailboxId, now: Millis, millis: u64) {
        let Some(mailbox) = self.all.get_mut(&id) else { return };

        self.by_due.remove(&(mailbox.due, id));
        mailbox.due = Millis(now.0.saturating_add(millis));
        self.by_due.insert((mailbox.due, id));
    }
}

impl Mailbox {
    fn acknowledge_oldest(&mut self) {
        self.acknowledged += 1;
        self.sent -= 1;

        let Some(entry) = self.entries.pop_front() else { return };
        self.requests.remove(&entry.request);

        if self.acknowledged_ids.len() == REMEMBERED_IDS {
            self.acknowledged_ids.pop_front();
        }
        self.acknowledged_ids.push_back(entry.request);

        // A burst of outcomes must not keep its memory for as long as the mailbox lives.
        if self.entries.is_empty() {
            self.entries.shrink_to(8);
        }
    }
}

#[cfg(test)]
impl Mailboxes {
    /// Checks that all indexes say the same.
    pub(crate) fn audit(&self) {
        let mut waiting = 0;

        for (id, mailbox) in &self.all {
            assert!(self.by_due.contains(&(mailbox.due, *id)));
            assert!(mailbox.connection.is_none_or(|client| self.by_connection.contains(&(client, *id))));
            assert!(mailbox.sent <= mailbox.entries.len());
            assert!(
                mailbox.blocked.is_none() || mailbox.entries.is_empty(),
                "a read sleeps beside an outcome"
            );

            let waiters = mailbox.requests.values().flatten();
            assert!(waiters.clone().all(|waiter| self.addresses[waiter].mailbox == *id));
            assert_eq!(mailbox.requests.len(), waiters.clone().count() + mailbox.entries.len());
            waiting += waiters.count();
        }

        let connected = self.all.values().filter(|mailbox| mailbox.connection.is_some());
        assert_eq!(self.by_connection.len(), connected.count());
        assert_eq!(self.by_due.len(), self.all.len());
        assert_eq!(self.addresses.len(), waiting);
        assert_eq!(self.entries, self.all.values().map(|mailbox| mailbox.entries.len()).sum::<usize>());
    }
}
