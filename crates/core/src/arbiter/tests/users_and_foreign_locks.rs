//! ACL users in the deadlock search, foreign locks, and the quarantine.

use super::convert::key;
use super::memory::{Content, Memory, transact};
use crate::arbiter::Arbiter;
use crate::key::Key;
use crate::lock::{Limit, Mode};
use crate::request::{
    AcquireKind, AcquireParams, AcquireRequest, AcquireResult, Fault, Outcome, ReleaseScope, User, Wait,
};
use crate::time::shorthand::ms;
use crate::time::{Moment, Now, Span, Ttl};
use proptest::prelude::*;
use std::vec::Vec;

#[derive(Clone)]
struct Server {
    arbiter: Arbiter,
    memory: Memory,
    now: Now,
}

impl Server {
    fn new() -> Self {
        let now = Now { at: Moment::from_millis(1_000), wall_micros: 0 };
        Self { arbiter: Arbiter::new(100), memory: Memory::default(), now }
    }

    fn ask(
        &mut self,
        keys: &[u8],
        owner: &[u8],
        kind: AcquireKind,
        user: Option<u64>,
    ) -> Result<AcquireResult, Fault> {
        let keys: Vec<Key<'_>> = keys.iter().map(|number| key(*number)).collect();
        let params = AcquireParams {
            ttl: Ttl::new(ms(100)).unwrap(),
            mode: Mode::Exclusive,
            names_permits: false,
            client: None,
            kind,
        };
        let wait = user.map(|user| Wait { until: None, user: User(user) });
        transact(&mut self.arbiter, &mut self.memory, self.now, |step| {
            step.acquire(&AcquireRequest::new(&keys, owner, &params, wait))
        })
    }

    fn acquire(&mut self, number: u8, owner: &[u8], user: Option<u64>) -> Result<AcquireResult, Fault> {
        self.ask(&[number], owner, AcquireKind::Acquire, user)
    }

    /// Lets time pass, and runs the deferred work whenever it is due.
    fn pass(&mut self, time: Span) {
        let end = self.now.at.plus(time);

        while let Some(due) = self.arbiter.queues().next_due().filter(|due| *due <= end) {
            self.now.at = self.now.at.max(due);
            self.arbiter.hand_off_due(&mut self.memory, self.now);
        }

        self.now.at = end;
    }
}

/// What happens at keys that old and new clients share.
#[derive(Clone, Debug)]
enum Step {
    OldTakes(u8),
    OldReleases(u8),
    Acquire { owner: u8, keys: Vec<u8> },
    Release { owner: u8, key: u8 },
    Pass(Span),
}

fn step() -> impl Strategy<Value = Step> {
    let (owner, key) = (b'A'..b'E', 0..3_u8);
    let keys = prop::sample::subsequence([0_u8, 1, 2].to_vec(), 1..=2).prop_shuffle();
    prop_oneof![
        3 => key.clone().prop_map(Step::OldTakes),
        3 => key.clone().prop_map(Step::OldReleases),
        4 => (owner.clone(), keys).prop_map(|(owner, keys)| Step::Acquire { owner, keys }),
        2 => (owner, key).prop_map(|(owner, key)| Step::Release { owner, key }),
        3 => (0..8_u64).prop_map(ms).prop_map(Step::Pass),
    ]
}

proptest! {
    /// No event reports the end of a foreign lock. Still, a waiter gets a free key within one polling interval.
    #[test]
    fn a_foreign_lock_that_ends_lets_the_next_waiter_in(steps in prop::collection::vec(step(), 1..40)) {
        let mut server = Server::new();

        for step in steps {
            match step {
                Step::OldTakes(number) => {
                    server.memory.slots.entry(key(number).to_buf()).or_insert(Content::Foreign);
                }
                Step::OldReleases(number) => {
                    server.memory.slots.retain(|at, content| {
                        at.as_key() != key(number) || *content != Content::Foreign
                    });
                }
                Step::Acquire { owner, keys } => {
                    let _ = server.ask(&keys, &[owner], AcquireKind::Acquire, Some(1));
                }
                Step::Release { owner, key: number } => {
                    let now = server.now;
                    let _ = transact(&mut server.arbiter, &mut server.memory, now, |step| {
                        step.release(key(number), &[owner], ReleaseScope::One)
                    });
                }
                Step::Pass(time) => server.pass(time),
            }

            let mut later = server.clone();
            later.memory.slots.retain(|_, content| *content != Content::Foreign);
            later.pass(ms(5));
            later.arbiter.take_completions();
            later.arbiter.queues.mark_all(None);
            later.arbiter.hand_off_due(&mut later.memory, later.now);
            prop_assert_eq!(later.arbiter.take_completions(), []);
        }
    }
}

/// Two teams give their workers the same names. Those are different owners.
#[test]
fn owners_of_two_users_make_no_cycle() {
    for (users, is_cycle) in [([1, 2], false), ([1, 1], true)] {
        let mut server = Server::new();
        assert!(matches!(server.acquire(0, b"worker-2", None), Ok(AcquireResult::Granted(_))));
        assert!(matches!(server.acquire(1, b"worker-1", None), Ok(AcquireResult::Granted(_))));
        assert!(matches!(server.acquire(0, b"worker-1", Some(users[0])), Ok(AcquireResult::Queued(_))));
        let second = server.acquire(1, b"worker-2", Some(users[1]));
        assert_eq!(matches!(second, Err(Fault::Deadlock(_))), is_cycle, "{second:?}");
    }
}

/// The deferred work has not run between the two commands.
#[test]
fn a_cycle_through_a_lock_that_was_just_renamed_is_found() {
    let mut server = Server::new();

    for (number, owner) in [(0, b"A"), (1, b"Z"), (2, b"W")] {
        assert!(matches!(server.acquire(number, owner, None), Ok(AcquireResult::Granted(_))));
    }

    assert!(matches!(server.acquire(1, b"W", Some(1)), Ok(AcquireResult::Queued(_))));
    server.memory.rename(key(0), key(1));
    server.arbiter.defer(server.memory.arrived(key(1)));
    let closing = server.acquire(2, b"A", Some(1));
    assert!(matches!(closing, Err(Fault::Deadlock(_))), "{closing:?}");
}

/// Both upgrading requests hold the same lock, so they are surely two different owners.
#[test]
fn two_upgrades_make_a_cycle_whoever_the_users_are() {
    let mut server = Server::new();

    for owner in [b"A", b"B"] {
        let (ttl, mode) = (Ttl::new(ms(100)).unwrap(), Mode::Shared(Limit::NONE));
        let params =
            AcquireParams { ttl, mode, names_permits: false, client: None, kind: AcquireKind::Acquire };
        let now = server.now;
        let answer = transact(&mut server.arbiter, &mut server.memory, now, |step| {
            step.acquire(&AcquireRequest::new(&[key(0)], owner, &params, None))
        });

        assert!(matches!(answer, Ok(AcquireResult::Granted(_))));
    }

    let upgrade = AcquireKind::Reenter { hold: None };
    assert!(matches!(server.ask(&[0], b"A", upgrade, Some(1)), Ok(AcquireResult::Queued(_))));
    let second = server.ask(&[0], b"B", upgrade, Some(2));
    assert!(matches!(second, Err(Fault::Deadlock(_))), "{second:?}");
}

#[test]
fn a_lock_of_somebody_unknown_is_waited_for() {
    let mut server = Server::new();
    server.memory.slots.insert(key(0).to_buf(), Content::Foreign);
    assert_eq!(server.acquire(0, b"A", None), Ok(AcquireResult::Refused));
    let Ok(AcquireResult::Queued(waiter)) = server.acquire(0, b"A", Some(1)) else { panic!("not queued") };
    let now = server.now;
    let left = transact(&mut server.arbiter, &mut server.memory, now, |step| {
        step.release(key(0), b"B", ReleaseScope::One)
    });

    assert_eq!(left, Ok(None));
    // No event reports its end, so the queue is polled.
    for _ in 0..3 {
        server.now.at = server.arbiter.queues().next_due().unwrap();
        server.arbiter.hand_off_due(&mut server.memory, server.now);
        assert_eq!(server.arbiter.take_completions(), []);
    }

    server.memory.delete(key(0));
    server.now.at = server.arbiter.queues().next_due().unwrap();
    server.arbiter.hand_off_due(&mut server.memory, server.now);
    let completions = server.arbiter.take_completions();
    assert_eq!(completions[0].waiter, waiter);
    assert!(matches!(completions[0].outcome, Outcome::Granted(_)));
    assert_eq!(server.arbiter.queues().next_due(), None);
}

#[test]
fn in_quarantine_holders_go_on_and_nobody_comes() {
    let mut server = Server::new();
    let reenter = AcquireKind::Reenter { hold: crate::lock::Holds::new(2) };
    assert!(matches!(server.acquire(0, b"A", None), Ok(AcquireResult::Granted(_))));
    server.arbiter.quarantine = Some(Moment::from_millis(1_050));
    assert_eq!(server.acquire(1, b"B", None), Err(Fault::Quarantine(ms(50))));
    assert_eq!(server.acquire(0, b"B", Some(1)), Err(Fault::Quarantine(ms(50))));
    assert!(matches!(server.ask(&[0], b"A", reenter, None), Ok(AcquireResult::Granted(_))));
    server.now.at = Moment::from_millis(1_050);
    assert!(matches!(server.acquire(1, b"B", None), Ok(AcquireResult::Granted(_))));
}

#[test]
fn the_arbiter_says_that_it_is_retired_exactly_while_it_refuses_new_holders() {
    let mut server = Server::new();

    server.arbiter.set_retired(true);
    assert!(server.arbiter.is_retired());
    assert_eq!(server.acquire(0, b"A", None), Err(Fault::Retired));

    server.arbiter.set_retired(false);
    assert!(!server.arbiter.is_retired());
    assert!(matches!(server.acquire(0, b"A", None), Ok(AcquireResult::Granted(_))));
}
