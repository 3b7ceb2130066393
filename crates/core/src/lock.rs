//! A lock: the holders of one key and their leases. It is the value that the server stores at the key.

use crate::fence::Fence;
use crate::owner::Owner;
use crate::session::Client;
use crate::time::{Millis, Ttl};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::num::NonZeroU32;
use core::ops::Bound;

/// The greatest hold count, and the greatest limit.
pub const HOLDS_MAX: u32 = i32::MAX as u32;

/// How many nested holds a holder has: 1 to [`HOLDS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holds {
    count: NonZeroU32,
}

impl Holds {
    /// The first hold.
    pub const ONE: Self = Self { count: NonZeroU32::MIN };

    /// This many holds; `None` when out of range.
    pub fn new(count: u32) -> Option<Self> {
        NonZeroU32::new(count).filter(|count| count.get() <= HOLDS_MAX).map(|count| Self { count })
    }

    /// The number.
    pub fn get(self) -> u32 {
        self.count.get()
    }

    pub(crate) fn more(self) -> Option<Self> {
        Self::new(self.get() + 1)
    }

    pub(crate) fn less(self) -> Option<Self> {
        Self::new(self.get() - 1)
    }
}

/// How many shared holders a lock may have: 1 to [`HOLDS_MAX`], or any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit {
    count: NonZeroU32,
}

impl Limit {
    /// Any number: SHARED without LIMIT.
    pub const NONE: Self = Self { count: NonZeroU32::MAX };

    /// The limit of an exclusive holder.
    pub(crate) const ONE: Self = Self { count: NonZeroU32::MIN };

    /// At most this many; `None` when out of range.
    pub fn new(count: u32) -> Option<Self> {
        NonZeroU32::new(count).filter(|count| count.get() <= HOLDS_MAX).map(|count| Self { count })
    }

    /// The number; `None` without limit.
    pub fn get(self) -> Option<u32> {
        (self != Self::NONE).then_some(self.count.get())
    }

    /// Whether a lock may have this many holders.
    pub fn allows(self, holders: usize) -> bool {
        holders as u64 <= u64::from(self.count.get())
    }
}

/// Whether a lock may have other holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// No others.
    Exclusive,
    /// Other shared holders, up to the limit.
    Shared(Limit),
}

impl Mode {
    /// How many holders there may be: only one for an exclusive holder.
    pub(crate) fn limit(self) -> Limit {
        match self {
            Self::Exclusive => Limit::ONE,
            Self::Shared(limit) => limit,
        }
    }
}

/// One holder's right to the lock, until a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Exclusive or shared.
    pub mode: Mode,
    /// The hold count.
    pub holds: Holds,
    /// The fencing token.
    pub fence: Fence,
    /// The first millisecond in which the lease has expired.
    pub deadline: Millis,
    /// When the first hold was granted.
    pub since: Millis,
    /// The connection that the lease is bound to, or else the one that sent the holder's last request. It is neither
    /// stored nor replicated.
    pub client: Option<Client>,
}

/// A request arrives in the middle of a millisecond, and its lease must not be shorter than its ttl. So a lease is one
/// millisecond longer than users request and see.
const ROUNDING: u64 = 1;

impl Lease {
    /// The length of a lease for which a user asks `millis` milliseconds; `None` when out of range.
    pub fn length(millis: u64) -> Option<Ttl> {
        Ttl::new(millis).and_then(|_| Ttl::new(millis.checked_add(ROUNDING)?))
    }

    /// Whether it still runs at `now`.
    pub fn runs(&self, now: Millis) -> bool {
        now < self.deadline
    }

    /// The whole length of the lease in milliseconds, without [`ROUNDING`].
    pub(crate) fn span(&self) -> u64 {
        self.left(self.since)
    }

    /// How many milliseconds are left at `now`, as replies show them.
    pub fn left(&self, now: Millis) -> u64 {
        self.deadline.since(now).saturating_sub(ROUNDING)
    }
}

/// The new state of one holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The owner has this lease.
    Set(Lease),
    /// The owner is no longer a holder.
    Removed,
}

/// The holders of one key. There is at least one: a key that nobody holds has no lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    holders: Holders,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Holders {
    One(Owner, Lease),
    /// Two or more, all shared. Boxed, since nearly every lock has one holder.
    Many(Box<Many>),
}

/// Several shared holders, with indexes for the earliest and latest deadline and the smallest limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Many {
    leases: BTreeMap<Owner, Lease>,
    deadlines: BTreeSet<(Millis, Owner)>,
    limits: BTreeMap<Limit, usize>,
}

impl Many {
    fn insert(&mut self, owner: Owner, lease: Lease) {
        if let Some(old) = self.leases.insert(owner.clone(), lease) {
            self.unindex(owner.clone(), old);
        }

        self.deadlines.insert((lease.deadline, owner));

        if let Mode::Shared(limit) = lease.mode {
            *self.limits.entry(limit).or_default() += 1;
        }
    }

    fn remove(&mut self, owner: &[u8]) {
        if let Some((owner, lease)) = self.leases.remove_entry(owner) {
            self.unindex(owner, lease);
        }
    }

    /// Removes a lease from the indexes.
    fn unindex(&mut self, owner: Owner, lease: Lease) {
        self.deadlines.remove(&(lease.deadline, owner));

        if let Mode::Shared(limit) = lease.mode
            && let Some(count) = self.limits.get_mut(&limit)
        {
            *count -= 1;
            if *count == 0 {
                self.limits.remove(&limit);
            }
        }
    }
}

impl Lock {
    /// A lock with its first holder.
    pub fn new(owner: Owner, lease: Lease) -> Self {
        Self { holders: Holders::One(owner, lease) }
    }

    /// The number of holders: at least one.
    #[expect(clippy::len_without_is_empty, reason = "a lock without holders does not exist")]
    pub fn len(&self) -> usize {
        match &self.holders {
            Holders::One(..) => 1,
            Holders::Many(many) => many.leases.len(),
        }
    }

    /// The lease of this owner, even if it has expired.
    pub fn get(&self, owner: &[u8]) -> Option<&Lease> {
        match &self.holders {
            Holders::One(holder, lease) => (holder.as_bytes() == owner).then_some(lease),
            Holders::Many(many) => many.leases.get(owner),
        }
    }

    /// All holders, in the order of their owners.
    pub fn iter(&self) -> impl Iterator<Item = (&Owner, &Lease)> {
        let (one, many) = match &self.holders {
            Holders::One(owner, lease) => (Some((owner, lease)), None),
            Holders::Many(many) => (None, Some(many.leases.iter())),
        };

        one.into_iter().chain(many.into_iter().flatten())
    }

    /// A copy with only the first `count` holders; `None` for 0.
    pub(crate) fn first_holders(&self, count: usize) -> Option<Self> {
        let mut holders = self.iter().take(count);
        let (owner, lease) = holders.next()?;
        let mut copy = Self::new(owner.clone(), *lease);

        for (owner, lease) in holders {
            copy.set(owner.as_bytes(), *lease);
        }
        Some(copy)
    }

    /// The holder that follows `after` in the order of owners, or the first holder for `None`.
    pub(crate) fn next_holder(&self, after: Option<&Owner>) -> Option<(&Owner, &Lease)> {
        match &self.holders {
            Holders::One(owner, lease) => (Some(owner) > after).then_some((owner, lease)),
            Holders::Many(many) => {
                let start = after.map_or(Bound::Unbounded, Bound::Excluded);
                many.leases.range::<Owner, _>((start, Bound::Unbounded)).next()
            }
        }
    }

    /// The holder, if there is only one.
    pub(crate) fn only(&self) -> Option<&Owner> {
        match &self.holders {
            Holders::One(owner, _) => Some(owner),
            Holders::Many(_) => None,
        }
    }

    /// When the first lease ends.
    pub fn earliest(&self) -> Millis {
        match &self.holders {
            Holders::One(_, lease) => lease.deadline,
            Holders::Many(many) => many.deadlines.first().map_or(Millis(0), |(deadline, _)| *deadline),
        }
    }

    /// The last millisecond in which a lease runs. The key's native TTL ends then, and the server deletes it after
    /// that.
    pub fn last_millisecond(&self) -> Millis {
        self.latest().minus(ROUNDING)
    }

    /// When the last lease ends.
    pub fn latest(&self) -> Millis {
        match &self.holders {
            Holders::One(_, lease) => lease.deadline,
            Holders::Many(many) => many.deadlines.last().map_or(Millis(0), |(deadline, _)| *deadline),
        }
    }

    /// Whether its holder is exclusive.
    pub fn is_exclusive(&self) -> bool {
        matches!(&self.holders, Holders::One(_, lease) if lease.mode == Mode::Exclusive)
    }

    /// The smallest limit of its holders.
    pub(crate) fn limit(&self) -> Limit {
        match &self.holders {
            Holders::One(_, lease) => lease.mode.limit(),
            Holders::Many(many) => many.limits.keys().next().copied().unwrap_or(Limit::NONE),
        }
    }

    /// Whether the holders allow another holder with this mode.
    pub fn admits(&self, mode: Mode) -> bool {
        mode.limit().min(self.limit()).allows(self.len() + 1)
    }

    /// A holder whose lease has expired at `now`.
    pub(crate) fn expired(&self, now: Millis) -> Option<(&Owner, &Lease)> {
        match &self.holders {
            Holders::One(owner, lease) => (!lease.runs(now)).then_some((owner, lease)),
            Holders::Many(many) => {
                let (_, owner) = many.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
                many.leases.get_key_value(owner)
            }
        }
    }

    /// Gives `owner` this lease. If the new or the old lease is exclusive, all other holders are removed.
    pub fn set(&mut self, owner: &[u8], lease: Lease) {
        let is_shared = lease.mode != Mode::Exclusive;

        match &mut self.holders {
            Holders::One(holder, old) if holder.as_bytes() == owner => *old = lease,
            Holders::Many(many) if is_shared => many.insert(Owner::checked(owner), lease),
            Holders::One(holder, old) if is_shared && old.mode != Mode::Exclusive => {
                let mut many = Many::default();
                many.insert(holder.clone(), *old);
                many.insert(Owner::checked(owner), lease);
                self.holders = Holders::Many(Box::new(many));
            }
            _ => self.holders = Holders::One(Owner::checked(owner), lease),
        }
    }

    /// Removes one of several holders. Returns `false` and changes nothing if there is only one: the caller must delete
    /// the whole lock then.
    #[must_use]
    pub(crate) fn remove(&mut self, owner: &[u8]) -> bool {
        let Holders::Many(many) = &mut self.holders else { return false };
        many.remove(owner);

        if many.leases.len() == 1
            && let Some((holder, lease)) = many.leases.pop_first()
        {
            self.holders = Holders::One(holder, lease);
        }

        true
    }

    /// How many bytes of memory it takes, approximately.
    pub fn footprint(&self) -> usize {
        let on_heap = match &self.holders {
            Holders::One(holder, _) => holder.heap(),
            Holders::Many(many) => {
                let entry = size_of::<Owner>() * 2 + size_of::<Lease>() + size_of::<Millis>();
                size_of::<Many>() + many.leases.keys().map(|holder| entry + 2 * holder.heap()).sum::<usize>()
            }
        };

        size_of::<Self>() + on_heap
    }
}

#[cfg(test)]
mod tests;
