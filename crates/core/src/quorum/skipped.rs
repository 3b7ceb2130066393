//! A replica can refuse a command of its primary, and acknowledge it anyway. That may have been a grant. So until such a
//! lease has expired, the replica's promotion begins a quarantine (rule 4).

use super::quarantine::after_on_any_clock;
use super::server::Quorum;
use crate::time::{Moment, Span};

/// The commands whose loss matters for longer than a lease, and which may be among the skipped ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// The replica's last beacon is then outdated, so it must wait for the next one.
    pub has_beacon: bool,
    /// The replica then applies later grants to the wrong database, so it needs a full sync.
    pub has_select: bool,
}

impl<T> Quorum<T> {
    /// This replica has skipped commands of its primary.
    pub fn skipped_writes(&mut self, now: Moment, skipped: Skipped) {
        let length_at_primary = self.heard.map_or(Span::ZERO, |beacon| beacon.settings.quarantine_time);
        let length = self.settings.quarantine_time.max(length_at_primary);

        let end = if skipped.has_select { Moment::NEVER } else { after_on_any_clock(now, length) };
        self.skipped_leases_end = self.skipped_leases_end.max(Some(end));

        if skipped.has_beacon {
            self.distrust_beacon();
        }
    }

    /// Forgets the skipped writes if their leases have expired.
    pub fn forget_skipped_writes(&mut self, now: Moment) {
        self.skipped_leases_end.take_if(|end| *end <= now);
    }
}
