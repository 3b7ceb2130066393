//! The naive model: a list of holders, a list of waiters, everything computed anew at each step.

use super::op::{ANY, Kind, Request, Scope};
use std::collections::BTreeSet;
use std::vec::Vec;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub(super) key: u8,
    pub(super) owner: u8,
    pub(super) kind: Kind,
    pub(super) holds: u32,
    pub(super) deadline: u64,
    pub(super) since: u64,
    pub(super) session: Option<u8>,
    /// Which grant it was, and the token it came with, once that is known.
    pub(super) grant: usize,
    pub(super) fence: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Waiting {
    pub(super) id: usize,
    pub(super) request: Request,
    pub(super) since: u64,
    pub(super) until: Option<u64>,
    pub(super) upgrade: bool,
}

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Granted {
        grant: usize,
        holds: u32,
        upgraded: Option<Kind>,
    },
    Refused,
    Queued(usize),
    Replaced,
    Error(Error),
    /// The fence of a holder.
    Fence(u64),
    /// Holds left, or how many were revoked.
    Count(u32),
    /// The owner holds nothing.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Error {
    Held(u64),
    Hold(u32),
    Permits(u32),
    NotUpgraded,
    WrongType,
    Waits,
    Deadlock,
    QueueFull,
    Ahead,
    /// The model can't decide whether the wait closes a cycle, because there was a deadlock before.
    Unsure,
}

enum Admission {
    New,
    Nest { holds: u32, upgrade: bool },
    Refuse,
    Ended,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) now: u64,
    pub(super) holders: Vec<Holder>,
    /// All waiters, in the order of their positions.
    pub(super) queue: Vec<Waiting>,
    pub(super) foreign: BTreeSet<u8>,
    pub(super) completions: Vec<(usize, Reply)>,
    pub(super) max_waiters: usize,
    /// The hand-offs whose owner has sent no request about one of their keys since.
    pub(super) unshown: BTreeSet<usize>,
    ids: usize,
    grants: usize,
}

impl Model {
    pub(super) fn new(max_waiters: usize) -> Self {
        Self { max_waiters, ..Self::default() }
    }

    pub(super) fn holder(&self, key: u8, owner: u8) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.key == key && holder.owner == owner)
    }

    fn holder_mut(&mut self, key: u8, owner: u8) -> Option<&mut Holder> {
        self.holders.iter_mut().find(|holder| holder.key == key && holder.owner == owner)
    }

    pub(super) fn queue_of(&self, key: u8) -> impl Iterator<Item = &Waiting> {
        self.queue.iter().filter(move |waiting| waiting.request.keys.contains(&key))
    }

    /// Gives a grant the token that the arbiter chose.
    pub(super) fn reveal(&mut self, grant: usize, fence: u64) {
        for holder in self.holders.iter_mut().filter(|holder| holder.grant == grant && holder.fence == 0) {
            holder.fence = fence;
        }
    }

    /// Runs before a request: ends the waits that timed out earlier, and grants whoever can be granted.
    pub(super) fn catch_up(&mut self) {
        self.end_waits(|until, now| until < now);
        self.serve();
    }

    /// Runs after a request: also ends the waits that time out in this millisecond.
    pub(super) fn finish_millisecond(&mut self) {
        self.serve();
        self.end_waits(|until, now| until <= now);
        self.serve();
    }

    fn end_waits(&mut self, over: impl Fn(u64, u64) -> bool) {
        let now = self.now;
        while let Some(index) = self.queue.iter().position(|w| w.until.is_some_and(|until| over(until, now)))
        {
            let waiting = self.queue.remove(index);
            self.completions.push((waiting.id, Reply::Refused));
        }
    }

    /// Answers the first waiter that can be answered, until there is none.
    pub(super) fn serve(&mut self) {
        loop {
            let now = self.now;
            self.holders.retain(|holder| holder.deadline > now);
            let next = (0..self.queue.len()).find_map(|index| Some((index, self.judge_waiter(index)?)));
            let Some((index, completion)) = next else { return };
            let waiting = self.queue.remove(index);
            let reply = match completion {
                Err(reply) => reply,
                Ok(admission) => {
                    let before = self.grants;
                    let reply = self.carry_out(&waiting.request, &admission);
                    self.unshown.extend(before + 1..=self.grants);
                    reply
                }
            };

            self.completions.push((waiting.id, reply));
        }
    }

    fn judge_waiter(&self, index: usize) -> Option<Result<Admission, Reply>> {
        let Waiting { request, upgrade, .. } = &self.queue[index];
        let is_first = |key: &u8| self.queue[..index].iter().all(|ahead| !ahead.request.keys.contains(key));
        if !request.keys.iter().any(is_first) {
            return None;
        }

        if *upgrade
            && !self.foreign.contains(&request.keys[0])
            && self.holder(request.keys[0], request.owner).is_none()
        {
            return Some(Err(Reply::Refused));
        }

        match self.judge(request, false) {
            Err(error) => Some(Err(Reply::Error(error))),
            Ok(Admission::Ended) => Some(Err(Reply::Refused)),
            Ok(Admission::Refuse) => None,
            Ok(admission) => request.keys.iter().all(is_first).then_some(Ok(admission)),
        }
    }

    fn blocked(&self, key: u8, kind: Kind) -> bool {
        let holders = self.holders.iter().filter(|holder| holder.key == key);
        let kinds: Vec<Kind> = holders.map(|holder| holder.kind).chain([kind]).collect();
        let permits: u32 = kinds.iter().map(|kind| kind.permits()).sum();

        kinds.iter().any(|kind| permits > kind.limit())
    }

    fn judge(&self, request: &Request, newcomer: bool) -> Result<Admission, Error> {
        for key in &request.keys {
            if self.foreign.contains(key) {
                return Err(Error::WrongType);
            }

            if let Some(holder) = self.holder(*key, request.owner) {
                let Some(hold) = request.nests else { return Err(Error::Held(holder.fence)) };
                return self.judge_nest(holder, request.kind, hold);
            }
        }

        if matches!(request.nests, Some(Some(hold)) if hold > 1) {
            return Ok(Admission::Ended);
        }

        let is_queued = newcomer && request.keys.iter().any(|key| self.queue_of(*key).next().is_some());
        if is_queued || request.keys.iter().any(|key| self.blocked(*key, request.kind)) {
            return Ok(Admission::Refuse);
        }
        Ok(Admission::New)
    }

    fn judge_nest(&self, holder: &Holder, kind: Kind, hold: Option<u32>) -> Result<Admission, Error> {
        if holder.kind != Kind::Exclusive && kind.permits() > 1 && kind.permits() != holder.kind.permits() {
            return Err(Error::Permits(holder.kind.permits()));
        }

        let upgrade = kind == Kind::Exclusive && holder.kind != Kind::Exclusive;

        match hold {
            Some(hold) if hold == holder.holds && upgrade => return Err(Error::NotUpgraded),
            Some(hold) if hold == holder.holds => return Ok(Admission::Nest { holds: hold, upgrade: false }),
            Some(hold) if hold != holder.holds + 1 => return Err(Error::Hold(holder.holds)),
            _ => {}
        }

        let others = self.holders.iter().filter(|other| other.key == holder.key).count() - 1;
        if upgrade && others > 0 {
            return Ok(Admission::Refuse);
        }
        Ok(Admission::Nest { holds: holder.holds + 1, upgrade })
    }

    fn carry_out(&mut self, request: &Request, admission: &Admission) -> Reply {
        let deadline = self.now + request.ttl;

        match admission {
            Admission::New => {
                self.grants += 1;
                for key in &request.keys {
                    self.holders.push(Holder {
                        key: *key,
                        owner: request.owner,
                        kind: request.kind,
                        holds: 1,
                        deadline,
                        since: self.now,
                        session: request.session,
                        grant: self.grants,
                        fence: 0,
                    });
                }
                Reply::Granted { grant: self.grants, holds: 1, upgraded: None }
            }
            Admission::Nest { holds, upgrade } => {
                self.grants += usize::from(*upgrade);
                let grants = self.grants;
                let Some(holder) = self.holder_mut(request.keys[0], request.owner) else { unreachable!() };
                holder.holds = *holds;
                holder.deadline = holder.deadline.max(deadline);
                holder.session = request.session.or(holder.session);
                let mut upgraded = None;
                if *upgrade {
                    upgraded = Some(holder.kind);
                    holder.kind = Kind::Exclusive;
                    holder.grant = grants;
                    holder.fence = 0;
                }
                Reply::Granted { grant: holder.grant, holds: *holds, upgraded }
            }
            Admission::Refuse | Admission::Ended => Reply::Refused,
        }
    }

    /// A reply may show this owner's token. That counts for every lease with the same token, which LOCK.FENCE can have
    /// given to another one. Such a grant is kept, which is always safe.
    fn show(&mut self, key: u8, owner: u8) {
        let Some(&Holder { grant, fence, .. }) = self.holder(key, owner) else { return };
        let is_shown = |holder: &&Holder| holder.grant == grant || (fence != 0 && holder.fence == fence);

        for holder in self.holders.iter().filter(is_shown) {
            self.unshown.remove(&holder.grant);
        }
    }

    pub(super) fn ask(&mut self, request: &Request) -> Reply {
        for key in &request.keys {
            self.show(*key, request.owner);
        }

        let admission = match self.judge(request, true) {
            Err(error) => return Reply::Error(error),
            Ok(admission) => admission,
        };

        match (&admission, request.wait) {
            (Admission::Refuse, Some(wait)) => self.queue(request, wait),
            _ => self.carry_out(request, &admission),
        }
    }

    fn queue(&mut self, request: &Request, wait: Option<u64>) -> Reply {
        let until = wait.map(|wait| self.now + wait);
        self.ids += 1;
        let id = self.ids;
        let touches = |other: &Waiting| {
            other.request.owner == request.owner
                && other.request.keys.iter().any(|key| request.keys.contains(key))
        };

        if let Some(index) = self.queue.iter().position(touches) {
            let old = &mut self.queue[index];
            let set = |keys: &Vec<u8>| keys.iter().copied().collect::<BTreeSet<_>>();
            if set(&old.request.keys) != set(&request.keys) || old.request.kind != request.kind {
                return Reply::Error(Error::Waits);
            }

            self.completions.push((old.id, Reply::Replaced));
            *old = Waiting { id, request: request.clone(), until, since: old.since, upgrade: old.upgrade };
            return Reply::Queued(id);
        }

        let places: usize = self.queue.iter().map(|waiting| waiting.request.keys.len()).sum();
        if places + request.keys.len() > self.max_waiters {
            return Reply::Error(Error::QueueFull);
        }

        let upgrade = self.holder(request.keys[0], request.owner).is_some();
        let waiting = Waiting { id, request: request.clone(), since: self.now, until, upgrade };
        let was_stuck = !self.stuck().is_empty();
        let place = if upgrade { 0 } else { self.queue.len() };
        self.queue.insert(place, waiting);
        if was_stuck {
            return Reply::Error(Error::Unsure);
        }

        if !self.stuck().is_empty() {
            self.queue.remove(place);
            return Reply::Error(Error::Deadlock);
        }
        Reply::Queued(id)
    }

    pub(super) fn new_id(&mut self) -> usize {
        self.ids += 1;
        self.ids
    }

    /// Queues a request without asking whether it may wait.
    pub(super) fn force(&mut self, request: &Request) {
        self.ids += 1;
        let upgrade = self.holder(request.keys[0], request.owner).is_some();
        let waiting =
            Waiting { id: self.ids, request: request.clone(), since: self.now, until: None, upgrade };
        self.queue.insert(if upgrade { 0 } else { self.queue.len() }, waiting);
    }

    /// The waits that never end, even if every owner releases all its locks as soon as it waits for nothing.
    pub(super) fn stuck(&self) -> Vec<usize> {
        let mut world = self.clone();

        loop {
            world.serve();
            let waits = |owner| world.queue.iter().any(|waiting| waiting.request.owner == owner);
            let Some(free) = world.holders.iter().map(|holder| holder.owner).find(|owner| !waits(*owner))
            else {
                return world.queue.iter().map(|waiting| waiting.id).collect();
            };

            world.holders.retain(|holder| holder.owner != free);
        }
    }

    pub(super) fn renew(
        &mut self,
        key: u8,
        owner: u8,
        ttl: u64,
        session: Option<u8>,
        only_extends: bool,
    ) -> Reply {
        self.show(key, owner);
        if self.foreign.contains(&key) {
            return Reply::Error(Error::WrongType);
        }

        let now = self.now;
        let Some(holder) = self.holder_mut(key, owner) else { return Reply::Nothing };
        if !only_extends || holder.deadline < now + ttl {
            holder.deadline = now + ttl;
        }
        holder.session = session.or(holder.session);
        Reply::Fence(holder.fence)
    }

    pub(super) fn release(&mut self, key: u8, owner: u8, part: Scope) -> Reply {
        self.show(key, owner);
        if self.foreign.contains(&key) {
            return Reply::Error(Error::WrongType);
        }

        if part == Scope::All
            && let Some(index) =
                self.queue.iter().position(|w| w.request.owner == owner && w.request.keys.contains(&key))
        {
            let waiting = self.queue.remove(index);
            self.completions.push((waiting.id, Reply::Refused));
        }

        let Some(holder) = self.holder_mut(key, owner) else { return Reply::Nothing };

        match part {
            Scope::Nth(hold) if hold == holder.holds + 1 => return Reply::Count(holder.holds),
            Scope::Nth(hold) if hold != holder.holds => return Reply::Error(Error::Hold(holder.holds)),
            Scope::All => holder.holds = 0,
            Scope::One | Scope::Nth(_) => holder.holds -= 1,
        }

        let left = holder.holds;
        self.holders.retain(|holder| holder.holds > 0);
        Reply::Count(left)
    }

    pub(super) fn raise(&mut self, key: u8, owner: u8, token: u64, too_far: bool) -> Reply {
        self.show(key, owner);
        if self.foreign.contains(&key) {
            return Reply::Error(Error::WrongType);
        }

        let Some(holder) = self.holder_mut(key, owner) else { return Reply::Nothing };
        if too_far {
            return Reply::Error(Error::Ahead);
        }

        holder.fence = holder.fence.max(token);
        Reply::Fence(holder.fence)
    }

    pub(super) fn downgrade(&mut self, key: u8, owner: u8) -> Reply {
        self.show(key, owner);
        if self.foreign.contains(&key) {
            return Reply::Error(Error::WrongType);
        }

        let Some(holder) = self.holder_mut(key, owner) else { return Reply::Nothing };
        if holder.kind == Kind::Exclusive {
            holder.kind = Kind::Shared(ANY);
        }
        Reply::Fence(holder.fence)
    }

    pub(super) fn break_lock(&mut self, key: u8, owner: Option<u8>) -> Reply {
        if self.foreign.contains(&key) {
            return Reply::Error(Error::WrongType);
        }

        let before = self.holders.len();
        self.holders.retain(|holder| holder.key != key || owner.is_some_and(|owner| owner != holder.owner));
        Reply::Count((before - self.holders.len()) as u32)
    }

    pub(super) fn delete(&mut self, key: u8) {
        self.foreign.remove(&key);
        self.holders.retain(|holder| holder.key != key);
    }

    pub(super) fn overwrite(&mut self, key: u8) {
        self.delete(key);
        self.foreign.insert(key);
    }

    pub(super) fn rename(&mut self, from: u8, to: u8) {
        let foreign = self.foreign.contains(&from);
        self.delete(to);
        self.holders.iter_mut().filter(|holder| holder.key == from).for_each(|holder| holder.key = to);
        if foreign {
            self.foreign.remove(&from);
            self.foreign.insert(to);
        }
    }

    /// Keys 0 and 1 are `a` and `b` in database 0, 2 and 3 in database 1.
    pub(super) fn swap(&mut self) {
        self.holders.iter_mut().for_each(|holder| holder.key ^= 2);
        self.foreign = self.foreign.iter().map(|key| key ^ 2).collect();
    }

    pub(super) fn close(&mut self, session: u8) {
        self.holders.retain(|holder| holder.session != Some(session));
    }

    /// Removes a waiter, and returns its id.
    pub(super) fn leave(&mut self, nth: usize) -> Option<usize> {
        let index = nth.checked_rem(self.queue.len())?;
        Some(self.queue.remove(index).id)
    }

    pub(super) fn undo_grant(&mut self, keys: &[u8], owner: u8, fence: u64, upgraded: Option<Kind>) {
        for key in keys {
            let Some(holder) = self.holder_mut(*key, owner).filter(|holder| holder.fence == fence) else {
                continue;
            };

            if let Some(shared) = upgraded
                && holder.kind == Kind::Exclusive
            {
                holder.kind = shared;
                self.serve();
            }

            self.release(*key, owner, Scope::One);
            self.serve();
        }
    }
}
