//! Requests to hold: one key, or several at once.

use super::admission::{Admission, GrantKind};
use super::transaction::Transaction;
use crate::deadlock::{self, Asker};
use crate::key::Key;
use crate::keyspace::{KeyId, Keyspace};
use crate::lock::Mode;
use crate::log::CycleMember;
use crate::owner::Owner;
use crate::request::{AcquireResult, Ask, Caller, Fault, Outcome, Wait, WaiterId};
use alloc::vec;
use smallvec::SmallVec;

impl<K: Keyspace> Transaction<'_, K> {
    /// Takes the lock of one key, or all locks of several keys, or none of them.
    ///
    /// A newcomer is granted when the holders admit it and nobody waits for the key. A holder may nest even if others
    /// wait. Otherwise the request is refused, or queued with `wait`. Several keys can't be shared or nested.
    ///
    /// # Errors
    /// A [`Fault`]. Nothing has changed then.
    pub fn acquire(
        &mut self,
        names: &[Key<'_>],
        owner: &[u8],
        ask: &Ask,
        wait: Option<Wait>,
    ) -> Result<AcquireResult, Fault> {
        self.acquire_for(Caller::default(), names, owner, ask, wait)
    }

    /// As [`acquire`](Self::acquire), for a caller that has a mailbox or holds locks under other owners.
    ///
    /// # Errors
    /// A [`Fault`]. Nothing has changed then.
    pub fn acquire_for(
        &mut self,
        caller: Caller<'_>,
        names: &[Key<'_>],
        owner: &[u8],
        ask: &Ask,
        wait: Option<Wait>,
    ) -> Result<AcquireResult, Fault> {
        if caller.address.is_some_and(|address| self.engine.mailboxes.is_repeat(address)) {
            return Ok(AcquireResult::Repeated);
        }

        // Opening a key may hand off another one of them, so all are opened first.
        let keys: SmallVec<[KeyId; 1]> = names.iter().map(|name| self.hand_off_and_open(*name)).collect();
        for key in &keys {
            self.show_to_owner(*key, owner);
        }

        let judged = self.judge(names, &keys, owner, ask);
        match (self.check_quarantine(ask, judged)?, wait) {
            (Admission::Grant(kind), _) => self.grant(&keys, owner, ask, kind).map(AcquireResult::Granted),
            (Admission::Wait, Some(wait)) => {
                let mailboxes = &self.engine.mailboxes;
                if caller.address.is_some_and(|address| !mailboxes.exists(address.mailbox, address.user)) {
                    return Err(Fault::NoMailbox);
                }

                let asker = Asker { owner, user: wait.user, holding: caller.holding, names, mode: ask.mode };
                let waiter = self.enqueue(asker, &keys, ask, wait)?;

                if let Some(address) = caller.address {
                    self.engine.mailboxes.expect(waiter, address);
                }
                Ok(AcquireResult::Queued(waiter))
            }
            _ => {
                self.engine.stats.refusals += 1;
                Ok(AcquireResult::Refused)
            }
        }
    }

    /// Judges a newcomer at all keys. An error at any key comes before a refusal at another.
    fn judge(
        &mut self,
        names: &[Key<'_>],
        keys: &[KeyId],
        owner: &[u8],
        ask: &Ask,
    ) -> Result<Admission, Fault> {
        let mut all = Admission::Grant(GrantKind::New);
        for (name, key) in names.iter().zip(keys) {
            let mut one = self.judge_key(*key, owner, ask)?;
            if one == Admission::Grant(GrantKind::New) && self.engine.queues.queue_of(*name).is_some() {
                one = Admission::Wait;
            }
            if matches!(all, Admission::Grant(_)) {
                all = one;
            }
        }
        Ok(all)
    }

    fn enqueue(
        &mut self,
        asker: Asker<'_>,
        keys: &[KeyId],
        ask: &Ask,
        wait: Wait,
    ) -> Result<WaiterId, Fault> {
        let Asker { names, owner, .. } = asker;
        let own_request = self.own_request(names, owner, ask.mode)?;

        // A request that takes over a position needs no new one. But each takeover may leave an outcome in a mailbox,
        // so those count, too.
        let outcomes = self.engine.mailboxes.outcomes();
        let needed = match own_request {
            Some(_) => outcomes,
            None => outcomes + self.engine.queues.places() + names.len(),
        };
        if needed > self.engine.max_waiters {
            return Err(Fault::QueueFull);
        }

        if let Some(own) = own_request {
            self.engine.decide(own, Outcome::Replaced);
            let new = self.engine.queues.replace(own, *ask, wait);
            let has_other_task = self.engine.queues.set_holding(new, asker.holding);

            // The search for a cycle may still be to come, and other owners of the task need a new one.
            if let Some(unsearched) = self.engine.unsearched.iter_mut().find(|id| **id == own) {
                *unsearched = new;
            } else if has_other_task {
                self.engine.unsearched.push_back(new);
            }
            return Ok(new);
        }

        let is_upgrade = self.lease_at(keys[0], owner)?.is_some();
        let is_hidden = self.check_cycle(asker, ask, is_upgrade)?;

        let id = self.engine.queues.push(names, owner, *ask, is_upgrade, self.now.at, wait);
        self.engine.queues.set_holding(id, asker.holding);
        if is_hidden {
            self.engine.unsearched.push_back(id);
        }
        for (name, key) in names.iter().zip(keys) {
            if let Some(queue) = self.engine.queues.queue_of(*name) {
                self.begin_watch(queue, *key);
            }
        }
        Ok(id)
    }

    /// The waiting request of this owner for the same keys in the same mode. A different one is an error.
    fn own_request(&self, names: &[Key<'_>], owner: &[u8], mode: Mode) -> Result<Option<WaiterId>, Fault> {
        let queues = &self.engine.queues;
        let own = |name: &Key<'_>| queues.own(owner, queues.queue_of(*name)?);
        let Some(id) = names.iter().find_map(own) else { return Ok(None) };
        let same_keys =
            queues.keys(id).count() == names.len() && names.iter().all(|name| own(name) == Some(id));
        let same_mode = queues.get(id).is_some_and(|waiter| waiter.ask.mode == mode);
        if same_keys && same_mode { Ok(Some(id)) } else { Err(Fault::Waits) }
    }

    /// Refuses a wait that would close a cycle. Returns whether there may be one at keys that are out of reach.
    fn check_cycle(&mut self, asker: Asker<'_>, ask: &Ask, is_upgrade: bool) -> Result<bool, Fault> {
        let Asker { names, owner, .. } = asker;
        let queues = &self.engine.queues;
        let first = queues.waiters(names[0]).next().map(|(_, first)| first);
        let found = match first.filter(|first| is_upgrade && first.is_upgrade()) {
            // Two shared holders that both wait for an upgrade wait for each other, whoever their users are.
            Some(rival) => {
                let wants = names[0].to_buf();
                let stuck = |owner, client| CycleMember {
                    owner,
                    client,
                    holds: Some(wants.clone()),
                    wants: wants.clone(),
                };
                Err(vec![
                    stuck(Owner::checked(owner), ask.client),
                    stuck(rival.owner.clone(), rival.ask.client),
                ])
            }
            None => deadlock::search(queues, self.keys, self.now.at, asker),
        };
        found.map_err(|cycle| self.deadlock(cycle, ask.client))
    }
}
