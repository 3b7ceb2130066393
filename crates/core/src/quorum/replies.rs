//! The replies that wait for the replicas.
//!
//! A failure undoes a grant, and a later reply about the same key may rely on that grant. So such replies are in one
//! queue, which is confirmed in order and fails as a whole. Long leases can fail while others don't, so they have a
//! queue of their own.

use crate::key::{Key, KeyBuf};
use crate::time::{Moment, Span};
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// How long a reply waits for the replicas.
pub(super) const TIMEOUT: Span = Span::from_millis(900);

/// How much longer it waits once it is found overdue. If this server itself was stalled, the acknowledgements are in
/// its sockets, and are read meanwhile.
pub(super) const LAST_CHANCE: Span = Span::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Replies<T> {
    short: VecDeque<Waiting<T>>,
    /// The replies about long leases, and later ones about the same keys.
    long: VecDeque<Waiting<T>>,
    /// How many replies in `long` are about each key.
    long_keys: BTreeMap<KeyBuf, usize>,
    /// When the oldest reply was found overdue.
    overdue_since: Option<Moment>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiting<T> {
    reply: T,
    is_long: bool,
    /// Empty in the queue `short`.
    keys: Vec<KeyBuf>,
    /// `None` until the next round: the server adds a command's writes to the stream only after the command.
    stamp: Option<Stamp>,
}

/// An offset that is awaited, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Stamp {
    pub(super) offset: u64,
    pub(super) at: Moment,
}

impl<T> Replies<T> {
    pub(super) fn new() -> Self {
        Self {
            short: VecDeque::new(),
            long: VecDeque::new(),
            long_keys: BTreeMap::new(),
            overdue_since: None,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.short.len() + self.long.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.short.iter().chain(&self.long).map(|waiting| &waiting.reply)
    }

    pub(super) fn push(&mut self, reply: T, keys: &[Key<'_>], is_long: bool) {
        let mut waiting = Waiting { reply, is_long, keys: Vec::new(), stamp: None };
        let follows_long =
            |key: &Key<'_>| !self.long.is_empty() && self.long_keys.contains_key(&key.to_buf());

        if !is_long && !keys.iter().any(follows_long) {
            return self.short.push_back(waiting);
        }

        for key in keys {
            *self.long_keys.entry(key.to_buf()).or_default() += 1;
            waiting.keys.push(key.to_buf());
        }
        self.long.push_back(waiting);
    }

    /// Stamps the replies that are new since the last round. Returns whether there were any.
    pub(super) fn stamp(&mut self, stamp: Stamp) -> bool {
        let mut has_stamped = false;

        for queue in [&mut self.short, &mut self.long] {
            for waiting in queue.iter_mut().rev().take_while(|waiting| waiting.stamp.is_none()) {
                waiting.stamp = Some(stamp);
                has_stamped = true;
            }
        }

        has_stamped
    }

    /// Takes out the replies that may be sent. A majority has the stream up to `majority`, and `all_have` says whether
    /// the further replicas that a long lease needs have an offset.
    pub(super) fn take_confirmed(&mut self, majority: u64, all_have: impl Fn(u64) -> bool) -> Vec<T> {
        let is_confirmed = |waiting: &&Waiting<T>| {
            waiting
                .stamp
                .is_some_and(|stamp| stamp.offset <= majority && (!waiting.is_long || all_have(stamp.offset)))
        };

        let count = self.short.iter().take_while(is_confirmed).count();
        let mut confirmed: Vec<T> = self.short.drain(..count).map(|waiting| waiting.reply).collect();

        let count = self.long.iter().take_while(is_confirmed).count();
        for Waiting { reply, keys, .. } in self.long.drain(..count) {
            confirmed.push(reply);

            for key in keys {
                if let Entry::Occupied(entry) = self.long_keys.entry(key).and_modify(|count| *count -= 1)
                    && *entry.get() == 0
                {
                    entry.remove();
                }
            }
        }

        confirmed
    }

    /// The offset of the oldest reply, if its time is up.
    pub(super) fn timed_out(&mut self, now: Moment) -> Option<u64> {
        let oldest = [&self.short, &self.long].into_iter().filter_map(|queue| queue.front()?.stamp).min();
        let since = self.overdue_since.take().unwrap_or(now);
        let overdue = oldest.filter(|stamp| now.since(stamp.at) >= TIMEOUT)?;

        if now.since(since) < LAST_CHANCE {
            self.overdue_since = Some(since);
            return None;
        }

        Some(overdue.offset)
    }

    /// Takes out the replies about long leases, and those that must fail with them.
    pub(super) fn take_long(&mut self) -> Vec<T> {
        self.long_keys.clear();
        self.long.drain(..).map(|waiting| waiting.reply).collect()
    }

    /// Takes out all replies. Those about one key are in their order.
    pub(super) fn take_all(&mut self) -> Vec<T> {
        let Self { short, long, .. } = core::mem::replace(self, Self::new());
        short.into_iter().chain(long).map(|waiting| waiting.reply).collect()
    }
}
