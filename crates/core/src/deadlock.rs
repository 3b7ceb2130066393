//! Deadlock detection: would this wait close a cycle of owners that wait for one another?
//!
//! The search simulates the best case. Owners that wait for nothing release all they have. Waiters at the head of all
//! their queues are granted when the remaining holders admit them. This repeats until nothing changes. The order does
//! not matter, since no grant prevents another. An owner that still waits then is stuck forever. Waits that would be
//! stuck are refused at once, so an asker that is stuck is part of a cycle. The search returns the shortest one.
//!
//! A request can name other owners of its task. They can't release while it waits, so the search counts their leases
//! as leases of the owner that waits.
//!
//! That simulation visits every waiter of every queue involved. Most requests are spared it: `shortcuts.rs` excludes a
//! cycle without walking a queue.
//!
//! This is the usual reduction of a wait-for graph with k-of-n waits (Knapp, "Deadlock detection in distributed
//! databases", ACM Computing Surveys 19(4), 1987, section on the AND-OR and k-out-of-n models), within one server.

mod shortcuts;

use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::lock::{Limit, Lock, Mode};
use crate::log::CycleMember;
use crate::owner::Owner;
use crate::queue::{Queues, Waiter};
use crate::request::{User, WaiterId};
use crate::time::Millis;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

/// How many holders and waiters one search may visit. A search that needs more finds nothing.
const VISITS_MAX: usize = 20_000;

/// The request whose wait may close a cycle.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub(crate) owner: &'a [u8],
    /// Requests of other users are ignored.
    pub(crate) user: User,
    /// Other owners of its task.
    pub(crate) holding: &'a [&'a [u8]],
    /// The keys that it would wait for; none if it is in their queues already.
    pub(crate) names: &'a [Key<'a>],
    pub(crate) mode: Mode,
}

impl<'a> Asker<'a> {
    /// A request that waits already. The queue knows its keys and its task.
    pub(crate) fn queued(waiter: &'a Waiter) -> Self {
        Self {
            owner: waiter.owner.as_bytes(),
            user: waiter.wait.user,
            holding: &[],
            names: &[],
            mode: waiter.ask.mode,
        }
    }
}

/// A holder that can't release now.
#[derive(Clone, Copy)]
struct Holder<'a> {
    owner: &'a [u8],
    /// The owner whose wait keeps it from releasing: itself, or another owner of its task.
    waiter: &'a [u8],
    mode: Mode,
}

/// A lease in the simulation. The order puts the smallest limit first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Stand {
    /// How many holders it allows.
    limit: Limit,
    /// The node that releases it when all its waits are granted.
    node: usize,
    /// `None` for the node's own lease. Otherwise a number that tells the leases of its task apart.
    of_task: Option<usize>,
}

impl Stand {
    fn is_own_of(&self, node: usize) -> bool {
        self.node == node && self.of_task.is_none()
    }
}

/// The asker, or another owner that waits. The asker has index 0.
struct Node<'a> {
    owner: &'a [u8],
    waits: Vec<usize>,
    /// How many of its waits are not granted yet.
    pending: usize,
    /// Its leases, each with the queue of its key.
    stands: Vec<(usize, Stand)>,
}

/// One waiting request.
struct Wait {
    node: usize,
    /// How many holders it allows. `None` for an upgrade whose shared lease has ended: it gets nothing, and leaves as
    /// soon as somebody looks at the queue.
    limit: Option<Limit>,
    /// Its queues, and its position in each. Empty when it is granted.
    places: Vec<(usize, usize)>,
}

/// A key with its holders and waiters. Holders that wait for nothing count as released.
struct Crowd<'a> {
    key: Key<'a>,
    standing: BTreeSet<Stand>,
    /// The waits for the key in their order. The first `served` of them are granted, or were found on the way back.
    queue: Vec<usize>,
    served: usize,
    /// The holders were found on the way back.
    is_walked: bool,
}

/// Why a stuck owner waits for another one.
#[derive(Clone, Copy)]
struct Link {
    node: usize,
    next: usize,
    /// The key that it waits for.
    queue: usize,
    /// The other one holds the key. Otherwise it waits ahead.
    is_held: bool,
}

struct Search<'a, K> {
    queues: &'a Queues,
    keys: &'a mut K,
    now: Millis,
    /// Requests of other users are ignored.
    user: User,
    asker: &'a [u8],
    /// The other owners of the asker's task.
    holding: Vec<&'a [u8]>,
    by_owner: BTreeMap<&'a [u8], usize>,
    nodes: Vec<Node<'a>>,
    by_id: BTreeMap<WaiterId, usize>,
    waits: Vec<Wait>,
    by_key: BTreeMap<Key<'a>, usize>,
    crowds: Vec<Crowd<'a>>,
    /// How many more holders and waiters the running walk may visit.
    visits_left: usize,
    is_partial: bool,
}

/// Searches for the cycle that this request closes. Without one, returns whether keys were out of reach, so that there
/// may be a cycle through them.
pub(crate) fn search<'a, K: Keyspace>(
    queues: &'a Queues,
    keys: &'a mut K,
    now: Millis,
    asker: Asker<'a>,
) -> Result<bool, Vec<CycleMember>> {
    let mut holding = asker.holding.to_vec();
    if let Some(request) = queues.requests_of(asker.owner).find(|request| request.wait.user == asker.user) {
        holding.extend(request.holding().iter().map(Owner::as_bytes));
    }
    holding.retain(|owner| *owner != asker.owner);
    holding.sort_unstable();
    holding.dedup();

    let mut search = Search {
        queues,
        keys,
        now,
        user: asker.user,
        asker: asker.owner,
        holding,
        by_owner: BTreeMap::new(),
        nodes: Vec::new(),
        by_id: BTreeMap::new(),
        waits: Vec::new(),
        by_key: BTreeMap::new(),
        crowds: Vec::new(),
        visits_left: 0,
        is_partial: false,
    };

    if search.excludes_cycle(asker.names) {
        return Ok(search.is_partial);
    }
    if search.explore(asker.names, asker.mode).is_none() {
        return Ok(false);
    }

    search.play();
    search.cycle().map_or(Ok(search.is_partial), Err)
}

impl<'a, K: Keyspace> Search<'a, K> {
    fn lock(&mut self, key: Key<'_>) -> Option<&Lock> {
        let key = self.keys.open(key);
        self.keys.find(key).lock().map(|lock| &*lock)
    }

    /// Collects the new wait, and all keys and waits that the asker depends on, directly or through others. `None` if
    /// there are too many.
    fn explore(&mut self, names: &'a [Key<'a>], mode: Mode) -> Option<()> {
        self.visits_left = VISITS_MAX;
        let node = self.node(self.asker);
        if !names.is_empty() {
            let wait = self.wait(node, Some(mode.limit()));
            for key in names {
                let queue = self.crowd(*key)?;
                // A holder waits for an upgrade, and stands first.
                let is_upgrade = self.may_hold(*key, self.asker);
                let position = if is_upgrade { 0 } else { self.crowds[queue].queue.len() };
                self.crowds[queue].queue.insert(position, wait);
            }
        }
        let mut next = 0;
        while next < self.nodes.len() {
            for queue in self.queues.queues_of_owner(self.nodes[next].owner) {
                self.crowd(self.queues.key(queue))?;
            }
            next += 1;
        }
        for (queue, crowd) in self.crowds.iter().enumerate() {
            for (position, wait) in crowd.queue.iter().enumerate() {
                self.waits[*wait].places.push((queue, position));
            }
        }
        Some(())
    }

    /// Adds a key with its holders and waiters.
    fn crowd(&mut self, key: Key<'a>) -> Option<usize> {
        if let Some(queue) = self.by_key.get(&key) {
            return Some(*queue);
        }
        let queue = self.crowds.len();
        self.by_key.insert(key, queue);
        let standing = BTreeSet::new();
        self.crowds.push(Crowd { key, standing, queue: Vec::new(), served: 0, is_walked: false });
        for (index, holder) in self.holders(key)?.into_iter().enumerate() {
            let node = self.node(holder.waiter);
            let of_task = (holder.owner != holder.waiter).then_some(index);
            self.stand(queue, Stand { limit: holder.mode.limit(), node, of_task });
        }
        for (id, waiter) in self.queues.waiters(key) {
            self.visit(1)?;
            if waiter.wait.user == self.user {
                let wait = self.by_id.get(&id).copied().unwrap_or_else(|| {
                    let owner = waiter.owner.as_bytes();
                    let is_over = waiter.is_upgrade() && !self.may_hold(key, owner);
                    let node = self.node(owner);
                    self.wait(node, (!is_over).then(|| waiter.ask.mode.limit()))
                });
                self.by_id.insert(id, wait);
                self.crowds[queue].queue.push(wait);
            }
        }
        Some(queue)
    }

    /// Whether an owner holds a running lease, as far as the key can be looked at.
    fn may_hold(&mut self, key: Key<'_>, owner: &[u8]) -> bool {
        let now = self.now;
        !self.keys.reaches(key)
            || self.lock(key).and_then(|lock| lock.get(owner)).is_some_and(|lease| lease.runs(now))
    }

    /// The holders of a key that can't release now: those that wait, those of a task that waits, and those of the asker.
    fn holders(&mut self, key: Key<'_>) -> Option<Vec<Holder<'a>>> {
        if !self.keys.reaches(key) {
            self.is_partial = true;
            return Some(Vec::new());
        }

        let (queues, now, user, asker) = (self.queues, self.now, self.user, self.asker);
        let key = self.keys.open(key);
        let Some(lock) = self.keys.find(key).lock() else { return Some(Vec::new()) };

        // The shorter list is searched: the holders, or all owners that are blocked.
        let steps = lock.len().min(queues.blocked_count());
        self.visits_left = self.visits_left.checked_sub(steps)?;

        let blocked = |owner: &Owner| queues.blocked_owner(owner.as_bytes(), user);
        let mut others: Vec<(&Owner, &Owner)> = if steps == lock.len() {
            lock.iter().filter_map(|(owner, _)| blocked(owner)).collect()
        } else {
            queues.blocked_owners().filter_map(blocked).collect()
        };
        others.sort_unstable();
        others.dedup();

        let others = others
            .into_iter()
            .map(|(owner, waiter)| (owner.as_bytes(), waiter.as_bytes()))
            .filter(|(owner, _)| *owner != asker && self.holding.binary_search(owner).is_err());
        let of_asker = self.holding.iter().copied().chain([asker]).map(|owner| (owner, asker));

        let holders = others
            .chain(of_asker)
            .filter_map(|(owner, waiter)| {
                let lease = lock.get(owner).filter(|lease| lease.runs(now))?;
                Some(Holder { owner, waiter, mode: lease.mode })
            })
            .collect();

        Some(holders)
    }

    fn visit(&mut self, steps: usize) -> Option<()> {
        self.visits_left = self.visits_left.checked_sub(steps)?;
        Some(())
    }

    fn node(&mut self, owner: &'a [u8]) -> usize {
        let nodes = &mut self.nodes;
        *self.by_owner.entry(owner).or_insert_with(|| {
            nodes.push(Node { owner, waits: Vec::new(), pending: 0, stands: Vec::new() });
            nodes.len() - 1
        })
    }

    fn wait(&mut self, node: usize, limit: Option<Limit>) -> usize {
        let wait = self.waits.len();
        self.waits.push(Wait { node, limit, places: Vec::new() });
        self.nodes[node].waits.push(wait);
        self.nodes[node].pending += 1;
        wait
    }

    fn stand(&mut self, queue: usize, stand: Stand) {
        self.crowds[queue].standing.insert(stand);
        self.nodes[stand.node].stands.push((queue, stand));
    }

    /// Grants and releases until nothing changes.
    fn play(&mut self) {
        let mut open: Vec<usize> = (0..self.crowds.len()).collect();
        while let Some(queue) = open.pop() {
            while let Some(wait) = self.crowds[queue].queue.get(self.crowds[queue].served).copied()
                && self.can_be_granted(&self.waits[wait])
            {
                self.grant(wait, &mut open);
            }
        }
    }

    fn can_be_granted(&self, wait: &Wait) -> bool {
        wait.places.iter().all(|(queue, position)| {
            let crowd = &self.crowds[*queue];
            crowd.served == *position && wait.limit.is_none_or(|limit| crowd.admits(wait.node, limit))
        })
    }

    fn grant(&mut self, wait: usize, open: &mut Vec<usize>) {
        let Wait { node, limit, ref mut places } = self.waits[wait];
        for (queue, _) in core::mem::take(places) {
            self.crowds[queue].served += 1;
            if let Some(limit) = limit {
                self.stand(queue, Stand { limit, node, of_task: None });
            }
            open.push(queue);
        }
        self.nodes[node].pending -= 1;
        if self.nodes[node].pending == 0 {
            for (queue, stand) in core::mem::take(&mut self.nodes[node].stands) {
                self.crowds[queue].standing.remove(&stand);
                open.push(queue);
            }
        }
    }

    /// The shortest way from the asker through stuck owners back to the asker.
    fn cycle(&mut self) -> Option<Vec<CycleMember>> {
        let asker = 0;
        if self.nodes[asker].pending == 0 {
            return None;
        }
        // The link that first led to each owner.
        let mut found: Vec<Option<Link>> = vec![None; self.nodes.len()];
        let mut open = VecDeque::from([asker]);
        while let Some(node) = open.pop_front()
            && found[asker].is_none()
        {
            for link in self.blockers(node) {
                if found[link.next].is_none() {
                    found[link.next] = Some(link);
                    open.push_back(link.next);
                }
            }
        }
        let back = |link: &Link| found[link.node].filter(|_| link.node != asker);
        let way = core::iter::successors(Some(found[asker]?), back);
        let mut cycle: Vec<CycleMember> = way.map(|link| self.stuck(link, found[link.node])).collect();
        cycle.reverse();
        Some(cycle)
    }

    /// An owner of a cycle, by the link from it and the link to it.
    fn stuck(&self, from: Link, to: Option<Link>) -> CycleMember {
        let (owner, key) = (self.nodes[from.node].owner, self.crowds[from.queue].key);
        let request = self.queues.queue_of(key).and_then(|queue| self.queues.own(owner, queue));
        let client = request.and_then(|id| self.queues.get(id)?.ask.client);
        let holds = to.filter(|to| to.is_held).map(|to| self.crowds[to.queue].key.to_buf());
        CycleMember { owner: Owner::checked(owner), client, holds, wants: key.to_buf() }
    }

    /// The owners that a stuck owner waits for: holders that don't admit it, and stuck waiters ahead of it. Owners that
    /// were found before are left out.
    fn blockers(&mut self, node: usize) -> Vec<Link> {
        let mut blockers = Vec::new();
        for wait in &self.nodes[node].waits {
            let Wait { limit, places, .. } = &self.waits[*wait];
            for &(queue, position) in places {
                let link = |next, is_held| Link { node, next, queue, is_held };
                let crowd = &mut self.crowds[queue];
                if !crowd.is_walked && limit.is_some_and(|limit| !crowd.admits(node, limit)) {
                    let others = crowd.standing.iter().filter(|stand| !stand.is_own_of(node));
                    blockers.extend(others.map(|stand| link(stand.node, true)));
                    // If this node is the asker, it was filtered out, so later nodes must visit these holders again.
                    crowd.is_walked = node != 0;
                }
                let ahead = crowd.queue.get(crowd.served..position).into_iter().flatten();
                blockers.extend(ahead.map(|wait| link(self.waits[*wait].node, false)));
                crowd.served = crowd.served.max(position);
            }
        }
        blockers
    }
}

impl Crowd<'_> {
    /// Whether the holders admit this node. An upgrader is one of them, and must be alone.
    fn admits(&self, node: usize, limit: Limit) -> bool {
        let least = self.standing.first().map_or(limit, |least| limit.min(least.limit));
        least.allows(self.standing.len() + 1) || self.standing.iter().all(|stand| stand.is_own_of(node))
    }
}
