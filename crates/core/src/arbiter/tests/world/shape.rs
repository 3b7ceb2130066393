//! Lets the exhaustive search recognize a world that it has visited before.

use super::{HandOff, World};
use crate::arbiter::tests::convert::{KEYS, key};
use crate::arbiter::tests::model::Waiting;
use crate::lock::{Lease, Lock};
use std::format;
use std::string::String;
use std::vec::Vec;

/// The state of a world, without its history: times are relative to now, and tokens are left out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::arbiter::tests) struct Shape {
    leases: Vec<String>,
    queue: Vec<String>,
    hand_offs: Vec<String>,
    foreign: Vec<u8>,
    bindings: usize,
}

impl World {
    /// All state that can affect later steps. Two worlds with the same shape behave alike.
    pub(in crate::arbiter::tests) fn shape(&self) -> Shape {
        Shape {
            leases: KEYS.into_iter().flat_map(|key_number| self.describe_leases(key_number)).collect(),
            queue: self.model.queue.iter().map(|waiting| self.describe_wait(waiting)).collect(),
            hand_offs: self.hand_offs.iter().map(|hand_off| self.describe_hand_off(hand_off)).collect(),
            foreign: self.model.foreign.iter().copied().collect(),
            bindings: self.arbiter.bindings(),
        }
    }

    fn describe_leases(&self, key_number: u8) -> impl Iterator<Item = String> {
        let leases = self.memory.lock(key(key_number)).into_iter().flat_map(Lock::iter);

        leases.map(move |(owner, lease)| {
            let Lease { mode, holds, deadline, client, .. } = lease;
            let remaining =
                deadline.as_millis().checked_sub(self.model.now).filter(|remaining| *remaining > 0);
            let binding = self.arbiter.binding(key(key_number), owner.as_bytes(), &lease);

            format!("{key_number} {owner:?} {mode:?} {holds:?} {remaining:?} {binding:?} {client:?}")
        })
    }

    fn describe_wait(&self, waiting: &Waiting) -> String {
        let remaining = waiting.until.map(|until| until - self.model.now);

        format!("{:?} {remaining:?} {}", waiting.request, waiting.upgrade)
    }

    fn describe_hand_off(&self, hand_off: &HandOff) -> String {
        let HandOff { keys, owner, grant, grant_number } = hand_off;
        let is_unshown = self.model.unshown.contains(grant_number);

        let is_still_held = |key: &u8| {
            self.model.holder(*key, *owner).is_some_and(|holder| holder.fence == grant.fence.get())
        };
        let still_held: Vec<bool> = keys.iter().map(is_still_held).collect();

        format!("{keys:?} {owner} {is_unshown} {still_held:?} {:?}", grant.upgraded)
    }
}
