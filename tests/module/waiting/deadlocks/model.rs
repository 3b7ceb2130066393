//! A simple model of holders and queues, which finds deadlocks by simulation.

use std::collections::{BTreeMap, BTreeSet};

pub(super) type Key = &'static str;
pub(super) type Owner = &'static str;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Exclusive,
    Shared { limit: usize },
}

impl Mode {
    pub(super) const UNLIMITED: Self = Self::Shared { limit: usize::MAX };

    /// Whether a holder with this mode allows `count` holders, including itself.
    fn allows(self, count: usize) -> bool {
        match self {
            Self::Exclusive => count == 1,
            Self::Shared { limit } => count <= limit,
        }
    }
}

/// A request that waits without a timeout.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) keys: Vec<Key>,
    pub(super) mode: Mode,
    pub(super) is_upgrade: bool,
}

impl Request {
    pub(super) fn command(&self, owner: Owner) -> Vec<String> {
        let name = match self.keys.len() {
            _ if self.is_upgrade => "LOCK.REENTER".to_owned(),
            1 => "LOCK.ACQUIRE".to_owned(),
            count => format!("LOCK.MACQUIRE {count}"),
        };
        let mode = match self.mode {
            Mode::Exclusive => String::new(),
            Mode::UNLIMITED => "SHARED".to_owned(),
            Mode::Shared { limit } => format!("SHARED LIMIT {limit}"),
        };

        let command = format!("{name} {} {owner} 600000 WAIT 0 {mode}", self.keys.join(" "));
        command.split_whitespace().map(str::to_owned).collect()
    }
}

/// The state that the server must have, according to its replies.
#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    holders: BTreeMap<Key, BTreeMap<Owner, Mode>>,
    queues: BTreeMap<Key, Vec<Owner>>,
    /// The request of each owner that waits.
    waiting: BTreeMap<Owner, Request>,
}

impl Model {
    /// The mode in which the owner holds the key, if it does.
    pub(super) fn mode(&self, key: Key, owner: Owner) -> Option<Mode> {
        self.holders.get(key)?.get(owner).copied()
    }

    pub(super) fn holders(&self, key: Key) -> BTreeMap<Owner, Mode> {
        self.holders.get(key).cloned().unwrap_or_default()
    }

    pub(super) fn queue(&self, key: Key) -> Vec<Owner> {
        self.queues.get(key).cloned().unwrap_or_default()
    }

    pub(super) fn waiting_owners(&self) -> Vec<Owner> {
        self.waiting.keys().copied().collect()
    }

    pub(super) fn is_waiting(&self, owner: &str) -> bool {
        self.waiting.contains_key(owner)
    }

    pub(super) fn enqueue(&mut self, owner: Owner, request: &Request) {
        for key in &request.keys {
            let queue = self.queues.entry(key).or_default();

            // An upgrade goes first, because all other waiters wait for the lock that it holds.
            let position = if request.is_upgrade { 0 } else { queue.len() };
            queue.insert(position, owner);
        }

        self.waiting.insert(owner, request.clone());
    }

    pub(super) fn grant(&mut self, owner: Owner, request: &Request) {
        for key in &request.keys {
            self.holders.entry(key).or_default().insert(owner, request.mode);
        }
    }

    /// Grants the request that this owner is waiting with.
    pub(super) fn hand_off(&mut self, owner: Owner) {
        let request = self.waiting.remove(owner).expect("the owner waits");

        for queue in self.queues.values_mut() {
            queue.retain(|other| *other != owner);
        }
        self.grant(owner, &request);
    }

    pub(super) fn downgrade(&mut self, key: Key, owner: Owner) {
        self.holders.entry(key).or_default().insert(owner, Mode::UNLIMITED);
    }

    pub(super) fn release(&mut self, key: Key, owner: Owner) {
        self.holders.entry(key).or_default().remove(owner);
    }

    /// Whether the holders of a key respect mutual exclusion and each other's limits.
    pub(super) fn has_compatible_holders(&self, key: Key) -> bool {
        are_compatible(&self.holders(key))
    }

    /// The owners that would wait forever, even if nobody sent another request for a lock.
    ///
    /// Each owner that does not wait releases its locks. A request is then granted if it is first in all its queues,
    /// and compatible with the holders. That repeats until nothing changes.
    pub(super) fn deadlocked_owners(&self) -> BTreeSet<Owner> {
        let mut future = self.clone();

        loop {
            for holders in future.holders.values_mut() {
                holders.retain(|owner, _| future.waiting.contains_key(owner));
            }

            match future.waiting_owners().into_iter().find(|owner| future.is_grantable(owner)) {
                Some(owner) => future.hand_off(owner),
                None => return future.waiting.into_keys().collect(),
            }
        }
    }

    fn is_grantable(&self, owner: Owner) -> bool {
        let request = &self.waiting[owner];

        request.keys.iter().all(|key| {
            let mut holders_afterwards = self.holders(key);
            holders_afterwards.insert(owner, request.mode);

            self.queues[key].first() == Some(&owner) && are_compatible(&holders_afterwards)
        })
    }
}

fn are_compatible(holders: &BTreeMap<Owner, Mode>) -> bool {
    holders.values().all(|mode| mode.allows(holders.len()))
}
