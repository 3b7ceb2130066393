//! Renewals whose replies wait for the replicas. A client that gets an error still relies on its old deadline, so a
//! renewal must not shorten a lease before it is confirmed.

use super::memory::{Memory, transact};
use crate::arbiter::{Arbiter, DeferredEvent, Prolongation, Provisional};
use crate::key::{Db, Key};
use crate::lock::{Lease, Mode};
use crate::request::{AcquireKind, AcquireParams, AcquireRequest, Outcome, Renewal};
use crate::time::shorthand::{ms, secs};
use crate::time::{Moment, Now, Span};

const KEY: Key<'static> = Key { db: Db(0), name: b"k" };
const OWNER: &[u8] = b"A";
const NOW: Now = Now { at: Moment::START, wall_micros: 0 };

/// A primary with one lease. Its clock stands still.
struct Primary {
    arbiter: Arbiter,
    memory: Memory,
}

impl Primary {
    fn with_lease(ttl: Span) -> Self {
        let mut primary = Self { arbiter: Arbiter::new(10), memory: Memory::default() };
        let params = AcquireParams {
            ttl: Lease::length(ttl).unwrap(),
            mode: Mode::Exclusive,
            names_permits: false,
            client: None,
            kind: AcquireKind::Acquire,
        };

        transact(&mut primary.arbiter, &mut primary.memory, NOW, |step| {
            step.acquire(&AcquireRequest::new(&[KEY], OWNER, &params, None)).unwrap();
        });

        primary
    }

    fn renew(&mut self, renewal: Renewal) -> Provisional {
        let mut provisional = Provisional::default();

        transact(&mut self.arbiter, &mut self.memory, NOW, |step| {
            step.renew_all(&[KEY], OWNER, renewal, Some(&mut provisional)).unwrap();
        });

        provisional
    }

    /// Runs the deferred work, and returns the time that is left of the lease.
    fn time_left(&mut self) -> Span {
        self.arbiter.hand_off_due(&mut self.memory, NOW);

        let lease = self.memory.lock(KEY).unwrap().get(OWNER).unwrap();
        lease.left(NOW.at)
    }
}

fn renewal(ttl: Span) -> Renewal {
    Renewal { ttl: Lease::length(ttl).unwrap(), client: None, reclaim: None, only_extends: false }
}

#[test]
fn a_renewal_shortens_a_lease_only_when_it_is_confirmed() {
    let mut primary = Primary::with_lease(secs(1));

    let failing = primary.renew(renewal(ms(100)));
    primary.arbiter.fail(failing, None, Outcome::Refused);
    assert_eq!(primary.time_left(), secs(1));

    let succeeding = primary.renew(renewal(ms(100)));
    assert_eq!(primary.time_left(), secs(1));

    primary.arbiter.confirm(succeeding);
    assert_eq!(primary.time_left(), ms(100));
}

#[test]
fn a_renewal_that_is_confirmed_after_an_expire_does_not_shorten_what_that_has_promised() {
    for promised in [ms(500), secs(2)] {
        let mut primary = Primary::with_lease(secs(1));
        let shortening = primary.renew(renewal(ms(100)));

        let prolongation = Prolongation::new(NOW.at, Some(NOW.at.plus(promised)), secs(9)).unwrap();
        primary.arbiter.defer(DeferredEvent::Prolonged(KEY.to_buf(), prolongation));
        primary.arbiter.confirm(shortening);

        assert_eq!(primary.time_left(), promised);
    }
}

#[test]
fn a_renewal_with_gt_does_not_shorten_a_lease() {
    let mut primary = Primary::with_lease(secs(1));

    let provisional = primary.renew(Renewal { only_extends: true, ..renewal(ms(100)) });
    primary.arbiter.confirm(provisional);

    assert_eq!(primary.time_left(), secs(1));
}

#[test]
fn a_renewal_that_does_not_shorten_applies_at_once_and_leaves_no_deferred_work() {
    for ttl in [secs(1), secs(2)] {
        let mut primary = Primary::with_lease(secs(1));

        let provisional = primary.renew(renewal(ttl));
        assert_eq!(primary.time_left(), ttl);

        primary.arbiter.confirm(provisional);
        assert!(!primary.arbiter.has_work(NOW.at));
    }
}
