//! When a primary with replicas may tell a client that it holds a lock, so that no failover gives two holders.
//!
//! Neither Sentinel nor a cluster promises to promote an up-to-date replica. So each server keeps a [`Quorum`], which
//! goes by these rules, whoever promotes, repoints or restarts which server:
//!
//! 1. **Majority.** A reply waits until a majority of the `replicas + 1` servers has the replication stream up to it.
//!    The count is against the setting, never against the replicas that are connected.
//! 2. **A partial resync is a vote.** It succeeds only if the replica has nothing that the primary lacks, and the
//!    replica can't resume from the previous primary afterwards. A full sync erases what the replica had, so such a
//!    replica is *unproven*.
//! 3. **An unproven replica counts** once a majority without it has acknowledged a later offset. If there is a majority
//!    only with it, grants may have been lost: the waiting replies fail, and a quarantine of `max-ttl` begins.
//! 4. **Beacon.** A primary with a majority and no unproven replica replicates that it is *complete*. A server that is
//!    promoted with such a [`Beacon`] needs only its majority. Any other new primary begins a quarantine when it has
//!    one. A beacon counts only for the primary that sent it: another primary, a change of role and loading data
//!    void it.
//! 5. **A beacon carries the rest of the quarantine**, which a promoted replica continues.
//! 6. **A replica that starts from a file needs a full sync.** It may have acknowledged more than the file has.
//! 7. **A replica gives no other replica a full sync**, since the primary would not learn of it.
//! 8. **From five servers on, a replica that is still unproven needs a full sync from its next primary.** That one
//!    may not have heard of the doubt. With fewer servers, every majority has a server that has.
//!
//! With one replica, a server that is promoted with a complete beacon grants alone until a replica has caught up: the
//! previous primary can confirm nothing without it.
//!
//! The caller reports what happens, and carries out what it is told. `tests` has a model of servers that does so.

mod beacon;
mod primary;
mod terms;
#[cfg(test)]
mod tests;

pub use beacon::Beacon;
pub use terms::{Ack, Cause, Link, LinkState, Refusal, Round, Settings};

use crate::time::Millis;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The most replicas that the setting allows.
pub const REPLICAS_MAX: u8 = 6;

/// One server's part in the rules. `T` is a reply that waits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Quorum<T> {
    settings: Settings,
    standing: Standing,
    /// The last beacon of this replica's primary, unless it is void.
    heard: Option<Beacon>,
    /// Whether this replica has had a full sync, and no complete beacon since.
    has_forgotten: bool,
    quarantine: Option<Quarantine>,
    followers: Followers,
    waiting: VecDeque<Waiting<T>>,
    /// When the oldest reply was found overdue.
    overdue_since: Option<u64>,
    /// The rule that a test has taken away.
    #[cfg(test)]
    without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Standing {
    Replica,
    /// A primary that has had no majority yet. With a cause, a quarantine begins when it has one.
    Candidate(Option<Cause>),
    /// The promoted one of two servers, until the other one follows it.
    Alone,
    /// A primary that has had a majority.
    Established,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Quarantine {
    until: u64,
    cause: Cause,
}

/// What a primary knows of its replicas. A change of role ends it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Followers {
    /// The addresses of all connections.
    connected: Vec<Box<[u8]>>,
    /// The addresses of the replicas that are online.
    online: Vec<Box<[u8]>>,
    unproven: Vec<Box<[u8]>>,
    /// Since when there is a majority only with unproven replicas.
    doubtful_since: Option<u64>,
    /// Whether replies have timed out, and no majority has acknowledged since.
    is_stalled: bool,
    probe: Probe,
    is_beacon_due: bool,
}

/// An offset that is later than the last promotion, full sync and timeout. A majority for it settles all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Probe {
    /// There is nothing to settle.
    #[default]
    None,
    /// It will be the end of the next beacon.
    Due,
    /// That beacon is written, and the next round learns its offset.
    Written,
    At(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiting<T> {
    reply: T,
    /// `None` until the next round: the server adds a command's writes to the stream only after the command.
    stamp: Option<Stamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Stamp {
    offset: u64,
    at: u64,
}

/// The rules of this module's description. The model test takes each away in turn, and must then find two holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Rule {
    Majority,
    FullSyncIsNoVote,
    QuarantineAfterFullSync,
    PromotionNeedsBeacon,
    BeaconIsOfOnePrimary,
    QuarantineIsInherited,
    FullSyncAfterStart,
    NoFullSyncFromReplica,
    FullSyncWhileUnproven,
}

/// What happens to the server.
impl<T> Quorum<T> {
    /// A server that has just started, as a primary or as a replica.
    pub fn new(settings: Settings, is_primary: bool) -> Self {
        let mut quorum = Self {
            settings,
            standing: Standing::Replica,
            heard: None,
            has_forgotten: false,
            quarantine: None,
            followers: Followers::default(),
            waiting: VecDeque::new(),
            overdue_since: None,
            #[cfg(test)]
            without: None,
        };

        if is_primary {
            quorum.stand(Standing::Candidate(Some(Cause::Start)));
        }

        quorum
    }

    /// The settings were changed. Returns the replies that fail.
    pub fn configure(&mut self, settings: Settings) -> Vec<T> {
        let previous = core::mem::replace(&mut self.settings, settings);
        self.followers.is_beacon_due = self.is_primary();

        // Majorities of different counts need not overlap.
        if previous.replicas != settings.replicas && self.is_primary() {
            return self.stand(Standing::Candidate(Some(Cause::Start)));
        }

        Vec::new()
    }

    /// This replica has become a primary.
    pub fn promoted(&mut self) {
        let is_complete = self.is_complete() || !self.obeys(Rule::PromotionNeedsBeacon);

        self.stand(match is_complete {
            true if self.settings.replicas == 1 => Standing::Alone,
            true => Standing::Candidate(None),
            false => Standing::Candidate(Some(Cause::Promotion)),
        });
    }

    /// This server was pointed to a primary, which may be that of another group. Returns the replies that fail.
    pub fn follow(&mut self) -> Vec<T> {
        if self.is_primary() {
            self.heard = None;
            return self.stand(Standing::Replica);
        }

        if self.obeys(Rule::BeaconIsOfOnePrimary) {
            self.distrust_beacon();
        }
        Vec::new()
    }

    /// All keys of this cluster node were deleted. CLUSTER RESET does that when it turns a replica into an empty
    /// primary, which can then be given any slot. Returns the replies that fail.
    pub fn emptied(&mut self) -> Vec<T> {
        match self.standing {
            Standing::Replica => self.distrust_beacon(),
            Standing::Alone | Standing::Candidate(None) => {
                return self.stand(Standing::Candidate(Some(Cause::Start)));
            }
            // The replicas get the FLUSHALL, too, and need a new beacon.
            Standing::Established => self.followers.is_beacon_due = true,
            Standing::Candidate(Some(_)) => {}
        }
        Vec::new()
    }

    /// The last beacon no longer proves that this replica has every grant. Its settings may still lengthen a quarantine.
    fn distrust_beacon(&mut self) {
        if let Some(beacon) = &mut self.heard {
            beacon.is_complete = false;
        }
    }

    /// The server replaces its data, by a full sync or from a file. Returns the replies that fail.
    pub fn loading(&mut self) -> Vec<T> {
        self.heard = None;

        if self.is_primary() {
            return self.stand(Standing::Candidate(Some(Cause::Start)));
        }

        self.has_forgotten = true;
        Vec::new()
    }

    /// This replica has got a beacon. The 1 % allow for clocks that run at different speeds.
    pub fn hear(&mut self, beacon: Beacon, now: Millis) {
        if self.is_primary() {
            return;
        }

        self.heard = Some(beacon);
        self.has_forgotten &= !beacon.is_complete;

        let is_inherited = beacon.quarantine > 0 && self.obeys(Rule::QuarantineIsInherited);
        self.quarantine = is_inherited.then(|| Quarantine::new(now, beacon.quarantine, Cause::Inherited));
    }

    /// An administrator says that no lost lease is still in use. Returns whether a quarantine ran.
    pub fn end_quarantine(&mut self, now: Millis) -> bool {
        let was_running = self.quarantine(now).is_some();

        self.quarantine = None;
        self.followers.is_beacon_due |= was_running && self.is_primary();

        was_running
    }

    fn stand(&mut self, standing: Standing) -> Vec<T> {
        self.standing = standing;
        self.followers = Followers::default();

        if self.is_primary() {
            self.has_forgotten = false;
            self.renew_probe();
        }

        self.take_waiting()
    }

    fn renew_probe(&mut self) {
        self.followers.probe = Probe::Due;
        self.followers.doubtful_since = None;
        self.followers.is_beacon_due = true;
    }

    fn take_waiting(&mut self) -> Vec<T> {
        self.overdue_since = None;
        self.waiting.drain(..).map(|waiting| waiting.reply).collect()
    }

    #[cfg(not(test))]
    fn obeys(&self, _: Rule) -> bool {
        true
    }

    #[cfg(test)]
    fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

/// What a replica must do.
impl<T> Quorum<T> {
    /// Whether a replica that has started from a file must get a full sync.
    pub fn needs_full_sync_after_start(&self) -> bool {
        self.obeys(Rule::FullSyncAfterStart)
    }

    /// Whether this replica must get a full sync from the next primary that it is pointed to.
    pub fn needs_full_sync_from_next_primary(&self) -> bool {
        self.has_forgotten && self.settings.replicas >= 4 && self.obeys(Rule::FullSyncWhileUnproven)
    }

    /// Whether this server may give a replica a full sync.
    pub fn may_give_full_sync(&self) -> bool {
        self.is_primary() || !self.obeys(Rule::NoFullSyncFromReplica)
    }
}

/// The state, for decisions and for INFO.
impl<T> Quorum<T> {
    /// The settings.
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// Whether this is a primary that can expect its replies to be confirmed.
    pub fn has_majority(&self) -> bool {
        match self.standing {
            Standing::Replica | Standing::Candidate(_) => false,
            Standing::Alone => true,
            Standing::Established => {
                let proven = self.followers.online.iter().filter(|address| !self.is_unproven(address));
                proven.count() >= self.settings.needed() && !self.followers.is_stalled
            }
        }
    }

    /// Whether this primary has more replicas than the setting says.
    pub fn has_too_many_replicas(&self) -> bool {
        self.followers.online.len() > usize::from(self.settings.replicas)
    }

    /// Whether this is the promoted one of two servers, which grants without a replica.
    pub fn is_alone(&self) -> bool {
        self.standing == Standing::Alone
    }

    /// The milliseconds that are left of the quarantine, and its cause.
    pub fn quarantine(&self, now: Millis) -> Option<(u64, Cause)> {
        let running = self.quarantine.filter(|quarantine| quarantine.until > now.0)?;
        Some((running.until - now.0, running.cause))
    }

    /// Whether this is a primary that has had no majority yet.
    pub fn is_candidate(&self) -> bool {
        matches!(self.standing, Standing::Candidate(_))
    }

    /// Whether the promotion of this replica, or of an up-to-date replica of this primary, would need no quarantine of
    /// its own.
    pub fn is_complete(&self) -> bool {
        if !self.is_primary() {
            let is_valid =
                |beacon: Beacon| beacon.is_complete && beacon.settings.replicas == self.settings.replicas;
            return self.heard.is_some_and(is_valid);
        }

        self.standing == Standing::Established
            && self.followers.unproven.is_empty()
            && !self.has_too_many_replicas()
    }

    /// The last beacon that this replica has got from its primary.
    pub fn heard(&self) -> Option<Beacon> {
        self.heard.filter(|_| !self.is_primary())
    }

    /// How many replicas are online.
    pub fn online(&self) -> usize {
        self.followers.online.len()
    }

    /// How many replicas are unproven.
    pub fn unproven(&self) -> usize {
        self.followers.unproven.len()
    }

    /// The replies that wait, oldest first.
    pub fn waiting(&self) -> impl ExactSizeIterator<Item = &T> {
        self.waiting.iter().map(|waiting| &waiting.reply)
    }

    fn is_unproven(&self, address: &[u8]) -> bool {
        self.followers.unproven.iter().any(|unproven| **unproven == *address)
    }

    fn is_primary(&self) -> bool {
        self.standing != Standing::Replica
    }
}

impl Quarantine {
    /// One that lasts for `length` on any clock whose speed is within 1 % of this server's.
    fn new(now: Millis, length: u64, cause: Cause) -> Self {
        Self { until: now.0.saturating_add(length).saturating_add(length / 100 + 1), cause }
    }
}
