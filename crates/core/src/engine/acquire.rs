//! Requests to hold: one key, or several at once.

use super::judgement::{Judgement, Plan};
use super::state::Note;
use super::transaction::Transaction;
use crate::deadlock;
use crate::key::Key;
use crate::keyspace::{KeyId, Keyspace};
use crate::lock::Mode;
use crate::log::Stuck;
use crate::owner::Owner;
use crate::request::{Answer, Ask, Fault, User, Verdict, Wait, WaiterId};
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
    ) -> Result<Answer, Fault> {
        let keys: SmallVec<[KeyId; 1]> = names.iter().map(|name| self.hand_on_and_open(*name)).collect();
        let judgement = self.judge(names, &keys, owner, ask)?;
        let quarantine = self.engine.quarantine.map_or(0, |until| until.since(self.now.at));
        if quarantine > 0 && !matches!(judgement, Judgement::Grant(Plan::Nest(_)) | Judgement::Refuse) {
            return Err(Fault::Quarantine(quarantine));
        }
        match (judgement, wait) {
            (Judgement::Grant(plan), _) => self.grant(&keys, owner, ask, plan).map(Answer::Granted),
            (Judgement::Wait, Some(wait)) => self.enqueue(names, &keys, owner, ask, wait).map(Answer::Queued),
            _ => {
                self.engine.stats.refusals += 1;
                Ok(Answer::Refused)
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
    ) -> Result<Judgement, Fault> {
        let mut all = Judgement::Grant(Plan::Fresh);
        for (name, key) in names.iter().zip(keys) {
            let mut one = self.judge_key(*key, owner, ask)?;
            if one == Judgement::Grant(Plan::Fresh) && self.engine.queue.line_of(*name).is_some() {
                one = Judgement::Wait;
            }
            if matches!(all, Judgement::Grant(_)) {
                all = one;
            }
        }
        Ok(all)
    }

    fn enqueue(
        &mut self,
        names: &[Key<'_>],
        keys: &[KeyId],
        owner: &[u8],
        ask: &Ask,
        wait: Wait,
    ) -> Result<WaiterId, Fault> {
        if let Some(own) = self.own_request(names, owner, ask.mode)? {
            self.engine.decide(own, Verdict::Replaced);
            let new = self.engine.queue.replace(own, *ask, wait);
            // A circle may still be looked for.
            if let Some(note) = self.engine.notes.iter_mut().find(|note| **note == Note::Circle(own)) {
                *note = Note::Circle(new);
            }
            return Ok(new);
        }
        if self.engine.queue.places() + names.len() > self.engine.max_waiters {
            return Err(Fault::QueueFull);
        }
        let is_upgrade = self.lease_at(keys[0], owner)?.is_some();
        let is_hidden = self.check_circle(names, owner, ask, wait.user, is_upgrade)?;
        let id = self.engine.queue.push(names, owner, *ask, is_upgrade, self.now.at, wait);
        if is_hidden {
            self.engine.note(Note::Circle(id));
        }
        for (name, key) in names.iter().zip(keys) {
            if let Some(line) = self.engine.queue.line_of(*name) {
                self.begin_watch(line, *key);
            }
        }
        Ok(id)
    }

    /// The waiting request of this owner for the same keys in the same mode. A different one is an error.
    fn own_request(&self, names: &[Key<'_>], owner: &[u8], mode: Mode) -> Result<Option<WaiterId>, Fault> {
        let queue = &self.engine.queue;
        let own = |name: &Key<'_>| queue.own(owner, queue.line_of(*name)?);
        let Some(id) = names.iter().find_map(own) else { return Ok(None) };
        let same_keys =
            queue.keys(id).count() == names.len() && names.iter().all(|name| own(name) == Some(id));
        let same_mode = queue.get(id).is_some_and(|waiter| waiter.ask.mode == mode);
        if same_keys && same_mode { Ok(Some(id)) } else { Err(Fault::Waits) }
    }

    /// Refuses a wait that would close a circle. Returns whether there may be one at keys that are out of reach.
    fn check_circle(
        &mut self,
        names: &[Key<'_>],
        owner: &[u8],
        ask: &Ask,
        user: User,
        is_upgrade: bool,
    ) -> Result<bool, Fault> {
        let queue = &self.engine.queue;
        let first = queue.waiters(names[0]).next().map(|(_, first)| first);
        let found = match first.filter(|first| is_upgrade && first.is_upgrade()) {
            // Two shared holders that both wait for an upgrade wait for each other, whoever their users are.
            Some(rival) => {
                let wants = names[0].to_buf();
                let stuck =
                    |owner, client| Stuck { owner, client, holds: Some(wants.clone()), wants: wants.clone() };
                Err(vec![
                    stuck(Owner::checked(owner), ask.client),
                    stuck(rival.owner.clone(), rival.ask.client),
                ])
            }
            None => deadlock::search(queue, self.keys, self.now.at, user, owner, names, ask.mode),
        };
        found.map_err(|circle| self.deadlock(circle, ask.client))
    }
}
