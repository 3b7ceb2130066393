//! What the router asks the driver to write. A message is encoded only then, because its options depend on its route.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, cmd};
use redislock_engine::{Id, Transmit, Via, millis};

/// The longest that a read of a mailbox blocks. Regular replies show that the connection still works.
pub(super) const MAX_READ_WAIT: Duration = Duration::from_secs(2);

/// The [`RequestId::group`] of requests that don't come from the coordinator.
pub(super) const NO_LOCK: Id = 0;

/// Identifies a request and its replies. The default value marks commands whose replies nobody needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct RequestId {
    /// The same for all requests of one lock.
    pub(super) group: Id,
    /// Rises from request to request.
    pub(super) number: Id,
}

impl RequestId {
    /// The ids that the requests of one lock can have.
    pub(super) fn range_of(group: Id) -> Range<Self> {
        Self { group, number: 0 }..Self { group, number: Id::MAX }
    }
}

/// What a sender wants a server to run.
#[derive(Clone, Debug)]
pub(crate) enum Payload {
    /// The coordinator's commands for a lock.
    Lock(Transmit),
    /// The application's own commands. In a cluster they are for this slot.
    Commands {
        commands: Arc<[Cmd]>,
        slot: Option<u16>,
    },
    Ping,
    /// Fetches the outcomes of a mailbox, or creates one.
    ReadMailbox,
    /// Asks after which time an idle connection is closed.
    ReadIdleTimeout,
    /// Asks which server of the cluster has which slots.
    ReadSlots,
}

/// A payload, with the options that its route needs.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) payload: Payload,
    /// The mailbox that it names.
    pub(crate) via: Option<Via>,
    /// Whether a cluster has redirected it with `ASK`.
    pub(super) needs_asking: bool,
}

impl Message {
    pub(super) fn new(payload: Payload) -> Self {
        Self { payload, via: None, needs_asking: false }
    }

    pub(crate) fn commands(&self) -> Vec<Cmd> {
        let commands = match (&self.payload, &self.via) {
            (Payload::Lock(transmit), via) => transmit.commands_via(via.as_ref()),
            (Payload::Commands { commands, .. }, _) => commands.to_vec(),
            (Payload::Ping, _) => vec![cmd("PING")],
            (Payload::ReadMailbox, Some(via)) => {
                vec![cmd("LOCK.NEXT").arg((&*via.mailbox, via.number, "WAIT", millis(MAX_READ_WAIT))).take()]
            }
            (Payload::ReadMailbox, None) => vec![cmd("LOCK.NEXT").arg(("NEW", 0)).take()],
            (Payload::ReadIdleTimeout, _) => vec![cmd("CONFIG").arg(("GET", "timeout")).take()],
            (Payload::ReadSlots, _) => vec![cmd("CLUSTER").arg("SLOTS").take()],
        };

        if self.needs_asking {
            return commands.into_iter().flat_map(|command| [cmd("ASKING"), command]).collect();
        }
        commands
    }
}
