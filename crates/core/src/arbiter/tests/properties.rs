//! Random sequences of steps, each compared with the model.

use super::op::{ANY, Kind, Op, Request, Scope, Token};
use super::scenario::Scenario;
use super::world::{World, depth};
use proptest::prelude::*;
use std::vec;
use std::vec::Vec;

const OWNERS: u8 = 5;

fn owner() -> impl Strategy<Value = u8> {
    0..OWNERS
}

fn key() -> impl Strategy<Value = u8> {
    prop_oneof![4 => Just(0_u8), 3 => Just(1_u8), 1 => 2..4_u8]
}

fn binding() -> impl Strategy<Value = Option<u8>> {
    prop_oneof![4 => Just(None), 1 => (0..3_u8).prop_map(Some)]
}

fn ttl() -> impl Strategy<Value = u64> {
    prop_oneof![3 => 1..12_u64, 2 => 12..200_u64]
}

fn kind() -> impl Strategy<Value = Kind> {
    prop_oneof![
        4 => Just(Kind::Exclusive),
        2 => Just(Kind::Shared(ANY)),
        3 => (1..4_u32).prop_map(Kind::Shared),
        4 => (4..8_u32, 2..5_u32).prop_map(|(limit, permits)| Kind::Weighted { limit, permits }),
    ]
}

fn wait() -> impl Strategy<Value = Option<Option<u64>>> {
    prop_oneof![
        2 => Just(None),
        4 => Just(Some(None)),
        3 => (0..30_u64).prop_map(|wait| Some(Some(wait))),
    ]
}

fn single() -> impl Strategy<Value = Request> {
    let nests = prop_oneof![
        3 => Just(None),
        3 => Just(Some(None)),
        1 => (1..4_u32).prop_map(|hold| Some(Some(hold))),
    ];
    (owner(), key(), kind(), ttl(), wait(), binding(), nests).prop_map(
        |(owner, key, kind, ttl, wait, session, nests)| Request {
            owner,
            keys: vec![key],
            kind,
            ttl,
            wait,
            session,
            nests,
        },
    )
}

/// A request for several keys is always exclusive, as in LOCK.MACQUIRE.
fn several() -> impl Strategy<Value = Request> {
    let keys = prop::sample::subsequence(vec![0_u8, 1, 2], 2..=3).prop_shuffle();
    (owner(), keys, ttl(), wait(), binding()).prop_map(|(owner, keys, ttl, wait, session)| Request {
        owner,
        keys,
        kind: Kind::Exclusive,
        ttl,
        wait,
        session,
        nests: None,
    })
}

fn part() -> impl Strategy<Value = Scope> {
    prop_oneof![4 => Just(Scope::One), 1 => (1..4_u32).prop_map(Scope::Nth), 2 => Just(Scope::All)]
}

fn token() -> impl Strategy<Value = Token> {
    prop_oneof![
        3 => (0..50_u64).prop_map(Token::Above),
        1 => (0..50_u64).prop_map(Token::Below),
        1 => Just(Token::TooFar),
    ]
}

/// Requests and time.
fn ordinary() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => single().prop_map(Op::Acquire),
        3 => several().prop_map(Op::Acquire),
        6 => (owner(), key(), part()).prop_map(|(owner, key, part)| Op::Release { owner, key, part }),
        2 => (owner(), key(), ttl(), binding(), any::<bool>())
            .prop_map(|(owner, key, ttl, session, only_extends)| Op::Renew { owner, key, ttl, session, only_extends }),
        1 => (owner(), key()).prop_map(|(owner, key)| Op::Downgrade { owner, key }),
        1 => (owner(), key(), token()).prop_map(|(owner, key, token)| Op::Raise { owner, key, token }),
        1 => (key(), prop::option::of(owner())).prop_map(|(key, owner)| Op::Break { key, owner }),
        3 => (0..15_u64).prop_map(|millis| Op::Pass { millis }),
        2 => Just(Op::Drain),
    ]
}

/// Other commands, closed connections, and lost replies.
fn disturbance() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => key().prop_map(|key| Op::Delete { key }),
        1 => key().prop_map(|key| Op::Overwrite { key }),
        3 => (0..3_u8).prop_map(|session| Op::Close { session }),
        2 => (0..8_usize).prop_map(|nth| Op::Forget { nth }),
        2 => (0..8_usize).prop_map(|nth| Op::Dismiss { nth }),
        4 => (0..4_usize).prop_map(|nth| Op::Undelivered { nth }),
    ]
}

/// Locks that move to other keys.
///
/// These have no requests for several keys. If a lock moves to a key that its own holder waits for, that waiter gets
/// `HELD` only when one of its queues is examined, and the model does not know when that happens.
fn move_about() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => (0..4_u8, 0..4_u8).prop_map(|(from, to)| Op::Rename { from, to }),
        1 => Just(Op::SwapDatabases),
    ]
}

fn is_single(op: &Op) -> bool {
    !matches!(op, Op::Acquire(request) if request.keys.len() > 1)
}

fn live(ops: &[Op], max_waiters: usize) -> World {
    let mut world = World::new(max_waiters);
    // A request examines only its own keys. Other keys that share a waiter with them are handled by the deferred work.
    // The model has no such delay, so the deferred work runs after each step.
    let late = ops.iter().all(is_single);

    for op in ops {
        world.step(op);
        if !late {
            world.step(&Op::Drain);
        }
    }

    world
}

/// Random steps seldom give two leases the same token.
#[test]
fn a_hand_off_stays_if_another_lease_has_shown_its_token() {
    let acquire = |owner, key, ttl, wait| {
        let kind = Kind::Exclusive;
        Op::Acquire(Request { owner, keys: vec![key], kind, ttl, wait, session: None, nests: None })
    };
    let steps = [
        acquire(0, 0, 1, None),
        acquire(1, 0, 1, Some(None)),
        acquire(1, 1, 14, None),
        Op::Pass { millis: 1 },
        Op::Raise { owner: 1, key: 1, token: Token::Above(0) },
        acquire(1, 1, 1, None),
        Op::Undelivered { nth: 0 },
    ];

    let steps: Vec<_> = steps.into_iter().flat_map(|op| [op, Op::Drain]).collect();
    assert!(live(&steps, 3).model.holder(0, 1).is_some());
}

fn cases(default: u32) -> ProptestConfig {
    ProptestConfig { cases: default * depth(), failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(cases(250))]

    #[test]
    fn requests_and_time(ops in prop::collection::vec(ordinary(), 1..80)) {
        let world = live(&ops, 1_000);
        prop_assert_eq!(world.model.stuck(), Vec::<usize>::new());
    }

    #[test]
    fn one_key_at_a_time(ops in prop::collection::vec(prop_oneof![6 => ordinary(), 1 => disturbance()], 1..80)) {
        let ops = ops.into_iter().filter(is_single).collect::<Vec<_>>();
        let world = live(&ops, 1_000);
        prop_assert_eq!(world.model.stuck(), Vec::<usize>::new());
    }

    #[test]
    fn a_node_of_a_cluster(ops in prop::collection::vec(prop_oneof![4 => ordinary(), 1 => disturbance()], 1..80)) {
        let mut world = World::new(1_000);
        world.clustered = true;

        for op in ops.iter().filter(|op| is_single(op)) {
            world.step(op);
        }

        prop_assert_eq!(world.model.stuck(), Vec::<usize>::new());
    }

    #[test]
    fn clients_that_come_and_go(ops in prop::collection::vec(prop_oneof![4 => ordinary(), 1 => disturbance()], 1..80)) {
        let world = live(&ops, 1_000);
        prop_assert_eq!(world.model.stuck(), Vec::<usize>::new());
    }

    #[test]
    fn locks_that_move(
        ops in prop::collection::vec(prop_oneof![12 => ordinary(), 3 => disturbance(), 2 => move_about()], 1..80),
    ) {
        let ops = ops.into_iter().filter(is_single).collect::<Vec<_>>();
        live(&ops, 1_000);
    }

    #[test]
    fn a_short_queue(ops in prop::collection::vec(prop_oneof![4 => ordinary(), 1 => disturbance()], 1..60)) {
        let at_once = ops.into_iter().flat_map(|op| [op, Op::Drain]).collect::<Vec<_>>();
        live(&at_once, 3);
    }

    #[test]
    fn any_bytes_are_a_life(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        Scenario::read(&bytes).play();
    }
}
