//! The worlds: which servers there are, what happens to them, and what they promise.

use redislock_testkit::{Builder, Clock, Cluster, Fsync, Server, Version, variant, wait_in_sync};

use crate::judge::Promises;
use crate::plan::Kind::{self, Clock as Step, *};
use crate::stage::Servers;

/// How the servers of a world stand to each other.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    One,
    Replicated,
    Cluster,
    /// So many servers that know nothing of one another: a majority of them decides.
    Voting(usize),
}

/// A kind of installation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) settings: fn(Builder) -> Builder,
    pub(crate) kinds: &'static [Kind],
    pub(crate) promises: Promises,
    /// A fault that is built into the module, for the judge to find.
    pub(crate) planted: Option<&'static str>,
}

const ALL: Promises = Promises { keeps: true, shows: true, one_counter: true };

/// One server that lives on, whatever happens to its memory, its clock and its links.
pub(crate) fn one_server_that_lasts() -> World {
    World {
        name: "one_server_that_lasts",
        shape: Shape::One,
        settings: |builder| builder,
        kinds: &[Stop, Step, Evict, FailedSave, Cut, Slow, HalfOpen],
        promises: ALL,
        planted: None,
    }
}

/// One server that ends at any moment, and comes back with all that it has answered.
pub(crate) fn one_server_that_syncs() -> World {
    World {
        name: "one_server_that_syncs",
        shape: Shape::One,
        settings: |builder| builder.aof(Fsync::Always).can_lose_power(),
        kinds: &[Kill, PowerLoss, FullDisk, Stop, Evict, Cut, Slow, HalfOpen],
        promises: ALL,
        planted: None,
    }
}

/// One server that forgets everything when it ends, and then sits out.
pub(crate) fn one_server_that_forgets() -> World {
    World {
        name: "one_server_that_forgets",
        shape: Shape::One,
        settings: |builder| builder.module_args(["max-ttl", "600", "quarantine", "yes"]),
        kinds: &[Kill, Stop, Cut, Slow, HalfOpen],
        promises: Promises { keeps: false, ..ALL },
        planted: None,
    }
}

/// A primary and a replica that change places in order.
pub(crate) fn failover() -> World {
    World {
        name: "failover",
        shape: Shape::Replicated,
        settings: |builder| builder,
        kinds: &[Failover, Evict, Cut, Slow, HalfOpen],
        // Who looks may still ask the old primary.
        promises: Promises { shows: false, ..ALL },
        planted: None,
    }
}

/// A primary that dies, and a replica that takes its place with what it has, and sits out.
pub(crate) fn promotion() -> World {
    World {
        name: "promotion",
        shape: Shape::Replicated,
        settings: |builder| builder.module_args(["max-ttl", "600", "quarantine", "yes"]),
        kinds: &[Promote, Sentinel, Stop, Evict, Cut, Slow, HalfOpen],
        promises: Promises { keeps: false, shows: false, one_counter: true },
        planted: None,
    }
}

/// A cluster whose slots move. Its nodes have room: a full one takes no key from another.
pub(crate) fn cluster() -> World {
    World {
        name: "cluster",
        shape: Shape::Cluster,
        settings: |builder| builder,
        kinds: &[MoveSlot, MoveSlotAtomically, Cut, Slow, HalfOpen],
        promises: Promises { one_counter: false, shows: false, ..ALL },
        planted: None,
    }
}

/// Servers that forget everything when they end, and then sit out.
pub(crate) fn majority_that_forgets() -> World {
    World {
        name: "majority_that_forgets",
        shape: Shape::Voting(3),
        settings: |builder| builder.module_args(["max-ttl", "600", "quarantine", "yes"]),
        kinds: &[Kill, Stop, Cut, Slow, HalfOpen, Partition],
        promises: Promises { keeps: false, shows: false, one_counter: false },
        planted: None,
    }
}

/// The same with five.
pub(crate) fn majority_of_five_that_forgets() -> World {
    World { name: "majority_of_five_that_forgets", shape: Shape::Voting(5), ..majority_that_forgets() }
}

/// Servers whose clocks tell different times.
pub(crate) fn majority_without_a_common_clock() -> World {
    World {
        name: "majority_without_a_common_clock",
        shape: Shape::Voting(5),
        settings: |builder| builder,
        kinds: &[Stop, Step, Cut, Slow, HalfOpen, Partition],
        promises: Promises { keeps: false, shows: false, one_counter: false },
        planted: None,
    }
}

impl World {
    /// Starts its servers, and the clocks that they run on.
    pub(crate) fn start(&self, version: Version) -> (Servers, Vec<Clock>) {
        let settings = |builder| match self.planted {
            Some(fault) => (self.settings)(builder).module(variant(fault)),
            None => (self.settings)(builder),
        };
        let start = |clock: &Clock| settings(Server::builder(version)).clock(clock);
        let clocks: Vec<_> = std::iter::repeat_with(Clock::new).take(self.size()).collect();
        let servers = match self.shape {
            Shape::One | Shape::Voting(_) => {
                Servers::Apart(clocks.iter().map(|clock| start(clock).start()).collect())
            }
            Shape::Replicated => {
                let primary = start(&clocks[0]).start();
                let replica = start(&clocks[1]).replica_of(&primary).start();
                wait_in_sync(&primary, &replica);
                Servers::Replicated(vec![primary, replica])
            }
            Shape::Cluster => Servers::Clustered(Cluster::start_with(version, clocks.len(), settings)),
        };
        (servers, clocks)
    }

    fn size(&self) -> usize {
        match self.shape {
            Shape::One => 1,
            Shape::Replicated => 2,
            Shape::Cluster => 3,
            Shape::Voting(size) => size,
        }
    }
}
