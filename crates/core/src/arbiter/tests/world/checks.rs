//! The checks of a world's state: against the model, against the replica, and against invariants.

use super::World;
use crate::arbiter::tests::convert::{KEYS, key, key_buf, mode, owner_number, session_client};
use crate::arbiter::tests::memory::{Content, Memory, Replicated};
use crate::arbiter::tests::model::Holder;
use crate::arbiter::tests::op::Request;
use crate::fence::Fence;
use crate::key::KeyBuf;
use crate::keyspace::Event;
use crate::lock::{Change, Holds, Lease, Lock, Mode};
use crate::owner::Owner;
use crate::record::{self, Record};
use crate::time::{Moment, Offset, Span};
use std::collections::BTreeMap;
use std::vec::Vec;

/// What the arbiter and the model both know about a waiter.
#[derive(Debug, PartialEq, Eq)]
struct QueueEntry {
    id: usize,
    mode: Mode,
    since: Moment,
    until: Option<Moment>,
    is_upgrade: bool,
}

/// The comparison with the model.
impl World {
    pub(super) fn compare_state(&self) {
        for key_number in KEYS {
            let has_other_type = matches!(self.memory.slots.get(&key_buf(key_number)), Some(Content::Other));
            assert_eq!(has_other_type, self.model.foreign.contains(&key_number), "the type of {key_number}");

            self.compare_holders(key_number);
            self.compare_queue(key_number);
        }
    }

    fn compare_holders(&self, key_number: u8) {
        let mut actual = Vec::new();
        for (owner, lease) in self.memory.lock(key(key_number)).into_iter().flat_map(Lock::iter) {
            if lease.runs(self.now().at) {
                let client = self.arbiter.binding(key(key_number), owner.as_bytes(), &lease);
                actual.push((owner_number(owner), Lease { client, ..lease }));
            } else {
                // An expired lease may stay until its key is used again, unless somebody waits for that key.
                assert_eq!(
                    self.arbiter.queues().waiting(key(key_number)),
                    0,
                    "an expired lease blocks a queue"
                );
            }
        }

        let holders = self.model.holders.iter().filter(|holder| holder.key == key_number);
        let mut expected: Vec<_> = holders.map(|holder| (holder.owner, lease_of(holder))).collect();

        actual.sort_by_key(|(owner, _)| *owner);
        expected.sort_by_key(|(owner, _)| *owner);
        assert_eq!(actual, expected, "the holders of {key_number}");
    }

    fn compare_queue(&self, key_number: u8) {
        let actual = self.arbiter.queues().waiters(key(key_number)).map(|(id, waiter)| QueueEntry {
            id: self.waiters[&id],
            mode: waiter.params.mode,
            since: waiter.since,
            until: waiter.wait.until,
            is_upgrade: waiter.is_upgrade(),
        });

        let expected = self.model.queue_of(key_number).map(|waiting| QueueEntry {
            id: waiting.id,
            mode: mode(waiting.request.kind),
            since: Moment::from_millis(waiting.since),
            until: waiting.until.map(Moment::from_millis),
            is_upgrade: waiting.upgrade,
        });

        assert_eq!(actual.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "the queue of {key_number}");
    }

    /// Checks the cycle in the DEADLOCK error for `request`: it begins with that owner, and each waits for the next.
    pub(super) fn check_cycle(&self, request: &Request, cycle: &[Owner]) {
        let cycle: Vec<u8> = cycle.iter().map(owner_number).collect();
        assert_eq!(cycle[0], request.owner);
        assert!(cycle.len() >= 2);

        for (index, owner) in cycle.iter().enumerate() {
            let next = cycle[(index + 1) % cycle.len()];

            assert!(self.waits_for(*owner, next, request), "{owner} does not wait for {next} in {cycle:?}");
            assert!(!cycle[..index].contains(owner), "{owner} is twice in {cycle:?}");
        }
    }

    /// Whether `owner` wants a key that `blocker` holds or is queued for. The refused request is in no queue.
    fn waits_for(&self, owner: u8, blocker: u8, refused: &Request) -> bool {
        let requests = self.model.queue.iter().map(|waiting| &waiting.request).chain([refused]);
        let mut wanted_keys =
            requests.filter(|request| request.owner == owner).flat_map(|request| &request.keys);

        wanted_keys.any(|key| {
            self.model.holder(*key, blocker).is_some()
                || self.model.queue_of(*key).any(|waiting| waiting.request.owner == blocker)
        })
    }
}

/// The comparison with the replica.
impl World {
    /// Sends all new records to the replica, and checks that it then has the primary's locks and counter.
    pub(super) fn replicate(&mut self) {
        let records = core::mem::take(&mut self.memory.records);
        self.check_token_order(&records);

        let offset = Offset(7_000);
        for sent in &records {
            let record = Record { counter: sent.counter, owner: sent.owner.as_bytes(), change: sent.change };
            let mut bytes = Vec::new();
            record::encode_record(&mut bytes, &record, offset);

            let received = record::decode_record(&bytes, offset).unwrap();
            self.replica_memory.apply(&mut self.replica, sent.key.as_key(), &received);
        }

        assert_eq!(self.replica.counter.last(), self.arbiter.counter.last());
        assert_eq!(
            replicated_keys(&self.replica_memory),
            replicated_keys(&self.memory),
            "the replica differs"
        );
    }

    /// Checks that each grant has a higher token than all earlier records.
    fn check_token_order(&mut self, records: &[Replicated]) {
        let highest = &mut self.highest_replicated;
        let mut last_granted_owner = None;

        for sent in records {
            if let (Change::Set(lease), Event::Granted) = (sent.change, sent.event) {
                // A multi-key grant has one token, but a record for each key.
                let is_same_grant = lease.fence == *highest && last_granted_owner == Some(&sent.owner);
                assert!(
                    lease.fence > *highest || is_same_grant,
                    "a grant with {:?} after {highest:?}",
                    lease.fence
                );

                *highest = lease.fence;
                last_granted_owner = Some(&sent.owner);
            }

            *highest = sent.counter.max(*highest);
        }
    }
}

/// The invariants of the arbiter.
impl World {
    pub(super) fn check_invariants(&self) {
        #[cfg(test)]
        self.check_internals();

        assert!(!self.arbiter.has_work(self.now().at));
        assert_eq!(self.waiters.len(), self.arbiter.queues().len());

        for lock in KEYS.into_iter().filter_map(|key_number| self.memory.lock(key(key_number))) {
            check_holders(lock, self.arbiter.counter.last());
            check_encoding(lock);
        }

        self.check_timer();

        let sessions = self.model.holders.iter().filter(|holder| holder.session.is_some()).count();
        assert!(self.arbiter.bindings() >= sessions);
    }

    /// The timer must be set for the next timeout of a waiter, or the next expiry of a lock that has waiters.
    fn check_timer(&self) {
        let queues = self.arbiter.queues();
        let mut deadlines: Vec<Moment> = queues.iter().filter_map(|(_, waiter)| waiter.wait.until).collect();

        for key_number in KEYS {
            if queues.waiting(key(key_number)) > 0 {
                deadlines.extend(self.memory.lock(key(key_number)).map(Lock::earliest));
            }
        }

        assert_eq!(queues.next_due(), deadlines.iter().min().copied(), "the next timer");
        assert!(deadlines.iter().all(|deadline| *deadline > self.now().at), "a deadline has passed");
    }

    /// These checks need parts of the arbiter that the fuzzer's build does not have.
    #[cfg(test)]
    fn check_internals(&self) {
        self.check_no_queue_was_missed();
        self.arbiter.queues.audit();
        self.arbiter.bindings.audit();
    }

    /// The arbiter examines only marked queues. So it must change nothing to examine all of them.
    #[cfg(test)]
    fn check_no_queue_was_missed(&self) {
        let mut arbiter = self.arbiter.clone();
        let mut memory = self.memory.clone();

        arbiter.queues.mark_all(None);
        arbiter.hand_off_due(&mut memory, self.now());

        assert_eq!(arbiter.take_completions(), [], "a waiter could have been answered");
        assert_eq!(memory.slots, self.memory.slots);
        assert_eq!(arbiter.queues().next_due(), self.arbiter.queues().next_due());
    }
}

/// Checks mutual exclusion, the limits of semaphores, and that no token is above the counter.
fn check_holders(lock: &Lock, counter: Fence) {
    let has_exclusive = lock.iter().any(|(_, lease)| lease.mode == Mode::Exclusive);
    assert!(!has_exclusive || lock.len() == 1, "an exclusive holder beside another");
    assert_eq!(lock.len(), lock.iter().count());

    let permits_in_use = lock.iter().map(|(_, lease)| u64::from(lease.mode.permits())).sum();
    for (_, lease) in lock.iter() {
        assert!(lease.fence <= counter);

        if let Mode::Shared(limit) = lease.mode {
            assert!(limit.allows(permits_in_use), "more permits in use than a limit allows");
        }
    }
}

/// Checks that a lock survives saving and loading.
fn check_encoding(lock: &Lock) {
    let bytes = record::encode_lock(&lock.clone(), Offset(0));
    let loaded = record::decode_lock(&bytes, Offset(0)).unwrap();
    assert_eq!(without_connections(&loaded), without_connections(lock));

    // Deadlines are stored in wall time, so they move if the loader has another offset to its monotonic clock.
    let bytes = record::encode_lock(lock, Offset(1_000));
    let loaded = record::decode_lock(&bytes, Offset(997)).unwrap();
    assert_eq!(loaded.latest(), lock.latest().plus(Span::from_millis(3)));
}

fn lease_of(holder: &Holder) -> Lease {
    Lease {
        mode: mode(holder.kind),
        holds: Holds::new(holder.holds).unwrap(),
        fence: Fence::new(holder.fence).unwrap(),
        deadline: Moment::from_millis(holder.deadline),
        since: Moment::from_millis(holder.since),
        client: holder.session.map(session_client),
    }
}

/// All keys as a replica has them. A key that is no lock has the value `None`.
fn replicated_keys(memory: &Memory) -> BTreeMap<&KeyBuf, Option<Vec<(Owner, Lease)>>> {
    let leases = |content: &Content| match content {
        Content::Lock(lock) => Some(without_connections(lock)),
        Content::Other | Content::Foreign | Content::Elsewhere => None,
    };

    memory.slots.iter().map(|(key, content)| (key, leases(content))).collect()
}

/// Connections are neither replicated nor saved.
fn without_connections(lock: &Lock) -> Vec<(Owner, Lease)> {
    lock.iter().map(|(owner, lease)| (owner.clone(), Lease { client: None, ..lease })).collect()
}
