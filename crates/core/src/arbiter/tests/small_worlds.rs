//! An exhaustive search: every sequence of steps up to some length, each step compared with the model.
//!
//! `REDISLOCK_DEPTH` multiplies how many steps may be tried.

use super::op::{ANY, Kind, Op, Request, Scope};
use super::world::{World, depth};
use std::collections::BTreeSet;
use std::println;
use std::vec;
use std::vec::Vec;

const FOR_EVER: Option<Option<u64>> = Some(None);

fn request(owner: u8, keys: &[u8], kind: Kind) -> Request {
    Request { owner, keys: keys.into(), kind, ttl: 3, wait: None, session: None, nests: None }
}

/// Whether a deadlock may remain, as it can when RENAME moves a lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CycleMember {
    Never,
    Possible,
}

/// Tries every step in every world that can be reached, nearest first, until the steps are used up or no new world
/// is found.
fn search(name: &str, alphabet: &[Op], steps: usize, stuck: CycleMember) {
    let steps = steps * depth() as usize;
    let start = World::new(100);
    let mut seen = BTreeSet::from([start.shape()]);
    let mut layer = vec![start];
    let (mut tried, mut layers) = (0, 0);

    while !layer.is_empty() && tried + layer.len() * alphabet.len() <= steps {
        let mut next = Vec::new();

        for world in &layer {
            for op in alphabet {
                let mut world = world.clone();
                world.step(op);
                if matches!(op, Op::Pass { .. }) {
                    world.step(&Op::Drain);
                }
                tried += 1;
                if seen.insert(world.shape()) {
                    if stuck == CycleMember::Never {
                        assert_eq!(world.model.stuck(), Vec::<usize>::new());
                    }
                    next.push(world);
                }
            }
        }

        layer = next;
        layers += 1;
    }

    let end = if layer.is_empty() { ", all there are" } else { "" };
    println!(
        "{name}: {} steps known, {layers} deep, {} worlds{end}, {tried} steps tried",
        alphabet.len(),
        seen.len()
    );
    assert!(layers >= 4, "not deep enough to mean something");
}

/// For each owner, what it may do.
fn each(owners: u8, ops: impl Fn(u8) -> Vec<Op>) -> Vec<Op> {
    (0..owners).flat_map(ops).collect()
}

#[test]
fn two_owners_one_key_and_every_kind_of_request() {
    let mut alphabet = each(2, |owner| {
        let mut ops = Vec::new();

        for kind in [Kind::Exclusive, Kind::Shared(ANY), Kind::Shared(1)] {
            for nests in [None, Some(None), Some(Some(1)), Some(Some(2))] {
                for wait in [None, FOR_EVER] {
                    ops.push(Op::Acquire(Request { nests, wait, ..request(owner, &[0], kind) }));
                }
            }
        }

        ops.extend([
            Op::Acquire(Request { wait: Some(Some(2)), ..request(owner, &[0], Kind::Exclusive) }),
            Op::Renew { owner, key: 0, ttl: 1, session: None, only_extends: false },
            Op::Renew { owner, key: 0, ttl: 5, session: None, only_extends: false },
            Op::Release { owner, key: 0, part: Scope::One },
            Op::Release { owner, key: 0, part: Scope::Nth(1) },
            Op::Release { owner, key: 0, part: Scope::Nth(2) },
            Op::Release { owner, key: 0, part: Scope::All },
            Op::Downgrade { owner, key: 0 },
        ]);
        ops
    });

    alphabet.extend([Op::Pass { millis: 1 }, Op::Pass { millis: 3 }, Op::Break { key: 0, owner: None }]);
    search("two owners, one key", &alphabet, 40_000, CycleMember::Never);
}

#[test]
fn three_owners_sharing_one_key() {
    let mut alphabet = each(3, |owner| {
        let waits = |kind| Op::Acquire(Request { wait: FOR_EVER, ..request(owner, &[0], kind) });
        let upgrade = Request { wait: FOR_EVER, nests: Some(None), ..request(owner, &[0], Kind::Exclusive) };
        vec![
            waits(Kind::Exclusive),
            waits(Kind::Shared(ANY)),
            waits(Kind::Shared(2)),
            Op::Acquire(upgrade),
            Op::Release { owner, key: 0, part: Scope::One },
            Op::Release { owner, key: 0, part: Scope::All },
            Op::Downgrade { owner, key: 0 },
        ]
    });

    alphabet.push(Op::Pass { millis: 2 });
    search("three owners, one key", &alphabet, 40_000, CycleMember::Never);
}

#[test]
fn three_owners_two_keys_one_by_one() {
    let alphabet = each(3, |owner| {
        let mut ops = Vec::new();

        for key in [0, 1] {
            ops.push(Op::Acquire(Request {
                wait: FOR_EVER,
                ttl: 100,
                ..request(owner, &[key], Kind::Exclusive)
            }));
            ops.push(Op::Acquire(Request {
                wait: FOR_EVER,
                ttl: 100,
                ..request(owner, &[key], Kind::Shared(2))
            }));
            ops.push(Op::Release { owner, key, part: Scope::All });
        }

        ops
    });

    search("three owners, two keys", &alphabet, 40_000, CycleMember::Never);
}

#[test]
fn three_owners_and_several_keys_at_once() {
    let mut alphabet = each(3, |owner| {
        let mut ops = vec![
            Op::Acquire(Request { wait: FOR_EVER, ..request(owner, &[0, 1], Kind::Exclusive) }),
            Op::Acquire(Request { wait: FOR_EVER, ..request(owner, &[2, 1], Kind::Exclusive) }),
        ];

        for key in [0, 1] {
            ops.push(Op::Acquire(Request { wait: FOR_EVER, ..request(owner, &[key], Kind::Exclusive) }));
            ops.push(Op::Release { owner, key, part: Scope::All });
        }

        ops
    });

    alphabet.extend([Op::Pass { millis: 3 }, Op::Forget { nth: 0 }]);
    search("three owners, several keys at once", &alphabet, 40_000, CycleMember::Never);
}

#[test]
fn two_owners_with_connections_that_close() {
    let mut alphabet = each(2, |owner| {
        let bound = |session| Request { session: Some(session), ..request(owner, &[0], Kind::Exclusive) };
        vec![
            Op::Acquire(bound(0)),
            Op::Acquire(Request { wait: FOR_EVER, ..bound(0) }),
            Op::Acquire(Request { wait: FOR_EVER, kind: Kind::Shared(2), ..bound(1) }),
            Op::Acquire(Request { wait: FOR_EVER, kind: Kind::Exclusive, nests: Some(None), ..bound(1) }),
            Op::Acquire(Request { session: None, nests: Some(None), ..bound(0) }),
            Op::Renew { owner, key: 0, ttl: 3, session: None, only_extends: false },
            Op::Renew { owner, key: 0, ttl: 3, session: Some(1), only_extends: false },
            Op::Release { owner, key: 0, part: Scope::One },
        ]
    });

    alphabet.extend([
        Op::Close { session: 0 },
        Op::Close { session: 1 },
        Op::Undelivered { nth: 0 },
        Op::Undelivered { nth: 1 },
        Op::Pass { millis: 2 },
    ]);
    search("two owners, two connections", &alphabet, 40_000, CycleMember::Never);
}

#[test]
fn two_owners_while_locks_move() {
    let mut alphabet = each(2, |owner| {
        vec![
            Op::Acquire(Request { session: Some(0), ..request(owner, &[0], Kind::Exclusive) }),
            Op::Acquire(Request { wait: FOR_EVER, ..request(owner, &[0], Kind::Exclusive) }),
            Op::Acquire(Request {
                wait: FOR_EVER,
                nests: Some(None),
                ..request(owner, &[2], Kind::Shared(2))
            }),
            Op::Acquire(Request {
                wait: FOR_EVER,
                nests: Some(None),
                ..request(owner, &[0], Kind::Exclusive)
            }),
            Op::Release { owner, key: 2, part: Scope::One },
        ]
    });

    alphabet.extend([
        Op::Rename { from: 0, to: 2 },
        Op::Rename { from: 2, to: 0 },
        Op::SwapDatabases,
        Op::Close { session: 0 },
        Op::Undelivered { nth: 0 },
        Op::Delete { key: 0 },
        Op::Overwrite { key: 2 },
        Op::Pass { millis: 2 },
    ]);
    search("two owners, locks that move", &alphabet, 40_000, CycleMember::Possible);
}
