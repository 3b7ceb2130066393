//! The locks of one server: a real [`Arbiter`] with one key. They travel in the real encoding.

use super::messages::{KEY, Reply};
use crate::arbiter::{Applied, Arbiter, LeaseLookup, Provisional};
use crate::fence::Fence;
use crate::key::Key;
use crate::keyspace::{Event, Found, KeyId, Keyspace};
use crate::lock::{Change, Lock};
use crate::owner::Owner;
use crate::quorum::tests::group::Store;
use crate::record::{Record, Timing, decode_lock, decode_record, encode_lock, encode_record};
use crate::request::{Completion, MailboxId, Outcome};
use crate::time::Moment;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::vec::Vec;

/// No history has so many waiters or mailboxes.
const MAX_WAITERS: usize = 1_000;

/// A change that is not in the replication stream yet.
pub(super) struct Write {
    owner: Owner,
    change: Change,
    counter: Fence,
    pub(super) event: Event,
}

impl Write {
    pub(super) fn encode(&self, timing: Timing) -> Rc<[u8]> {
        let record = Record { counter: self.counter, owner: self.owner.as_bytes(), change: self.change };
        let mut bytes = Vec::new();

        encode_record(&mut bytes, &record, timing);
        bytes.into()
    }
}

#[derive(Default)]
pub(super) struct OneKey {
    pub(super) lock: Option<Lock>,
    pub(super) writes: Vec<Write>,
}

impl OneKey {
    pub(super) fn leases(&self) -> impl LeaseLookup {
        |_: Key<'_>, owner: &[u8]| self.lock.as_ref()?.get(owner)
    }
}

impl Keyspace for OneKey {
    fn reaches(&self, _: Key<'_>) -> bool {
        true
    }

    fn reaches_all(&self) -> bool {
        true
    }

    fn open(&mut self, _: Key<'_>) -> KeyId {
        KeyId(0)
    }

    fn name(&self, _: KeyId) -> Key<'_> {
        KEY
    }

    fn find(&mut self, _: KeyId) -> Found<'_> {
        self.lock.as_mut().map_or(Found::Nothing, Found::Lock)
    }

    fn create(&mut self, _: KeyId, lock: Lock) {
        self.lock = Some(lock);
    }

    fn free(&mut self, _: KeyId) {
        self.lock = None;
    }

    fn record(&mut self, _: KeyId, owner: &[u8], change: Change, event: Event, counter: Fence) {
        self.writes.push(Write { owner: Owner::checked(owner), change, counter, event });
    }
}

/// A request that waits for the replicas.
pub(super) struct Unconfirmed {
    pub(super) provisional: Provisional,
    /// `None` for a renewal.
    pub(super) completion: Option<Completion>,
    /// `None` if the completion goes to a mailbox.
    pub(super) reply: Option<Reply>,
}

/// Stands for an [`Unconfirmed`] in the quorum, whose replies the group must be able to copy and compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Ticket {
    index: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Snapshot {
    lock: Option<Vec<u8>>,
    counter: u64,
}

pub(super) struct Locks {
    pub(super) arbiter: Arbiter,
    pub(super) key: OneKey,
    /// The mailbox of each client's latest wait, by the client and its generation.
    pub(super) mailboxes: BTreeMap<(usize, u32), MailboxId>,
    unconfirmed: Vec<Option<Unconfirmed>>,
}

impl Locks {
    pub(super) fn keep(&mut self, unconfirmed: Unconfirmed) -> Ticket {
        self.unconfirmed.push(Some(unconfirmed));
        Ticket { index: self.unconfirmed.len() - 1 }
    }

    pub(super) fn take(&mut self, ticket: Ticket) -> Unconfirmed {
        self.unconfirmed[ticket.index].take().expect("each reply is decided once")
    }
}

impl Default for Locks {
    fn default() -> Self {
        Self {
            arbiter: Arbiter::new(MAX_WAITERS),
            key: OneKey::default(),
            mailboxes: BTreeMap::new(),
            unconfirmed: Vec::new(),
        }
    }
}

impl Store for Locks {
    type Record = Rc<[u8]>;
    type Snapshot = Snapshot;
    type Reply = Ticket;

    fn snapshot(&self, timing: Timing) -> Snapshot {
        let lock = self.key.lock.as_ref().map(|lock| encode_lock(lock, timing));
        Snapshot { lock, counter: self.arbiter.counter.last().get() }
    }

    fn load(&mut self, snapshot: &Snapshot, timing: Timing) {
        self.key.lock = snapshot.lock.as_ref().map(|bytes| decode_lock(bytes, timing).unwrap());
        self.arbiter.counter.raise(Fence::new(snapshot.counter).unwrap());
    }

    fn apply(&mut self, record: &Rc<[u8]>, timing: Timing) {
        let record = decode_record(record, timing).unwrap();

        match self.arbiter.apply(self.key.lock.as_mut(), &record) {
            Applied::Created(lock) => self.key.lock = Some(lock),
            Applied::Changed => {}
            Applied::Freed => self.key.lock = None,
        }
    }

    fn step_down(&mut self, now: Moment) {
        self.unconfirmed.clear();
        self.mailboxes.clear();

        self.arbiter.step_down(&Outcome::Unblocked, now);
        self.arbiter.take_completions();
    }
}
