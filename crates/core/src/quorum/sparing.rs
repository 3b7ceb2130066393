//! Rule 14: the planned stop of the only replica.
//!
//! The majority of two servers is both of them. So a restart of the replica would block all grants, and its full sync would
//! then begin a quarantine. But the primary needs the replica only because that one could be promoted, and grant alone. It
//! can't do that without a complete beacon. So the primary *spares* it in three steps:
//!
//! 1. The primary writes a probe, and from then on sends no complete beacon.
//! 2. When the replica has acknowledged that probe, the primary grants alone.
//! 3. After the next full sync, or [`TIME_TO_STOP`], the primary writes a new probe. When that is acknowledged, it needs
//!    the replica again, and only then sends a complete beacon.

use super::rule::Rule;
use super::server::{Quorum, Role};
use crate::time::{Moment, Span};

/// How long a spared replica has to stop. If it still answers after that, it counts again. Safety does
/// not depend on this time.
const TIME_TO_STOP: Span = Span::from_secs(15);

/// Why a server can't spare a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpareRefusal {
    /// The server is a replica itself.
    NotPrimary,
    /// The server's setting `replicas` has this value, which is not 1.
    OtherSetting(u8),
    /// More than one replica is online. Those could confirm grants without this server.
    TooManyReplicas,
}

impl<T> Quorum<T> {
    /// The only replica is about to stop. Call this until the primary [is alone](Self::is_alone).
    ///
    /// It has no effect while the primary still has to find out whether it has lost grants.
    ///
    /// # Errors
    /// This server is not the primary of a group of two. Nothing has changed.
    pub fn spare_replica(&mut self, now: Moment) -> Result<(), SpareRefusal> {
        if !self.is_primary() {
            return Err(SpareRefusal::NotPrimary);
        }
        if self.settings.replicas != 1 {
            return Err(SpareRefusal::OtherSetting(self.settings.replicas));
        }
        if self.has_too_many_replicas() {
            return Err(SpareRefusal::TooManyReplicas);
        }

        if self.is_complete() {
            self.renew_probe();
        } else if !self.is_alone() {
            return Ok(());
        }

        self.replicas.spared_until = Some(now.plus(TIME_TO_STOP));
        Ok(())
    }

    /// Takes step 2 or 3, if it is due.
    pub(super) fn advance_sparing(&mut self, now: Moment, is_probe_acknowledged: bool) {
        if self.replicas.spared_until.is_some_and(|end| end <= now) {
            // Only a new acknowledgement shows that the replica still runs.
            self.replicas.spared_until = None;
            self.renew_probe();
        } else if is_probe_acknowledged || !self.rules.has(Rule::SparingNeedsAck) {
            self.role = Role::Alone;
        }
    }
}
