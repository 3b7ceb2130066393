//! For how long a holder may rely on its lease.

use std::time::Duration;

use crate::error::LossReason;
use crate::time::Moment;

/// The lease that a waiter asks for if it has to confirm the grant anyway, or if the server can't tell whether it lives.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(2);

/// What is taken off every lease for clocks that run at different rates.
pub fn drift(ttl: Duration) -> Duration {
    ttl / 100 + Duration::from_millis(2)
}

/// What is left of a lease of `ttl` when `spent` has passed since before the first request was sent; `None` when
/// nothing that could be trusted is left.
pub fn validity(ttl: Duration, spent: Duration) -> Option<Duration> {
    let left = ttl.checked_sub(spent)?.checked_sub(drift(ttl))?;
    (!left.is_zero()).then_some(left)
}

/// The times of a lock that is held.
#[derive(Clone, Debug, Default)]
pub struct Lease {
    /// The start of the last round that a majority granted.
    pub began: Moment,
    /// Until when the holder may rely on the lock.
    pub valid_until: Moment,
    /// When the next renewal is due.
    pub renew_at: Moment,
    /// The end of the maximum hold.
    pub at_most: Moment,
}

impl Lease {
    /// A majority has granted `ttl`, in a round that began at `started`. A lease that had expired by then stays expired.
    pub fn prolong(&mut self, ttl: Duration, started: Moment) {
        let has_begun = self.valid_until != Moment::default();
        if has_begun && self.valid_until <= started {
            return;
        }

        let end = started.after(ttl.saturating_sub(drift(ttl)));
        self.valid_until = self.valid_until.max(end).min(self.at_most);
        self.began = self.began.max(started);
        // This leaves time for two more tries.
        self.renew_at = started.after(ttl / 3);
    }

    /// A shorter ttl counts from the request on: the nodes may cut the lease even if their answers get lost.
    pub fn cut(&mut self, ttl: Duration, now: Moment) {
        self.valid_until = self.valid_until.min(now.after(ttl.saturating_sub(drift(ttl))));
        self.renew_at = now.after(ttl / 3);
    }

    /// Why the time is over, if it is.
    pub fn expiry(&self, now: Moment) -> Option<LossReason> {
        let reason = if self.valid_until == self.at_most { LossReason::MaxHold } else { LossReason::Lapsed };
        (now >= self.valid_until).then_some(reason)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn b61_drift_is_subtracted(millis in 1u64..=1_000_000_000, part in 0.0f64..2.0) {
            let ttl = Duration::from_millis(millis);
            let spent = ttl.mul_f64(part);
            match validity(ttl, spent) {
                Some(left) => prop_assert!(left + spent + drift(ttl) == ttl && !left.is_zero()),
                None => prop_assert!(spent + drift(ttl) >= ttl),
            }
        }

        #[test]
        fn b61_no_arithmetic_wraps(millis in any::<u64>(), spent in any::<u64>()) {
            let ttl = Duration::from_millis(millis);
            prop_assert!(validity(ttl, Duration::from_nanos(spent)).unwrap_or_default() <= ttl);
        }
    }

    #[test]
    fn b61_lifetimes_of_one_or_two_milliseconds_are_never_valid() {
        for millis in [1, 2] {
            assert_eq!(validity(Duration::from_millis(millis), Duration::ZERO), None);
        }
    }
}
