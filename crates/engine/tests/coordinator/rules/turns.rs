//! After a long turn, a writer yields to the holder of the first node. The node timeout is 500 ms.

use redis::Value;
use redislock_engine::{Coordinator, LockId, Mode, State, Terms, Wait};

use super::{exchange, held_by, holder, terms, text};
use crate::{at, ms};

/// A coordinator that has held the lock from the time 0 until `end`.
fn after_turn(nodes: usize, terms: Terms, end: u64) -> Coordinator {
    let (mut coordinator, lock) = holder(nodes, terms);

    coordinator.release(lock, at(end));
    exchange(&mut coordinator, end, |_, _| Value::Int(0));
    coordinator
}

/// Who has the first node. The other nodes grant each request.
#[derive(Clone, Copy, PartialEq)]
enum FirstNode {
    NextHolder,
    StaleLease,
    Hangs,
}

/// Answers all but the waits until `end`, and returns how many waits there were. The first node replies last.
fn play(coordinator: &mut Coordinator, first: FirstNode, start: u64, end: u64) -> usize {
    let reply = |node: usize, command: &str| match command {
        "LOCK.INFO" if node == 0 || first == FirstNode::NextHolder => held_by("rival"),
        "PING" => Value::SimpleString("PONG".into()),
        _ if node == 0 || command == "LOCK.INFO" => Value::Nil,
        _ => Value::Int(8),
    };

    let mut waits = 0;
    for now in (start..=end).step_by(10) {
        coordinator.handle_timeout(at(now));

        let mut transmits: Vec<_> = std::iter::from_fn(|| coordinator.poll_transmit()).collect();
        transmits.sort_by_key(|transmit| transmit.node() == 0);

        for transmit in transmits {
            if transmit.timeout().is_none() {
                waits += 1;
            } else if transmit.node() != 0 || first != FirstNode::Hangs {
                let replies = text(&transmit).split("; ").map(|it| reply(transmit.node(), it)).collect();
                coordinator.handle_replies(&transmit, replies, at(now));
            }
        }
    }
    waits
}

fn is_held(coordinator: &mut Coordinator, lock: LockId) -> bool {
    matches!(coordinator.state(lock, at(0)), State::Held { .. })
}

/// Whether a request at this time queues although a majority grants it.
fn yields(mut coordinator: Coordinator, terms: Terms, now: u64) -> bool {
    let lock = coordinator.acquire(terms, at(now)).lock();
    let waits = play(&mut coordinator, FirstNode::NextHolder, now, now + 20);

    assert_eq!(is_held(&mut coordinator, lock), waits == 0);
    waits > 0
}

fn within(millis: u64) -> Terms {
    Terms { wait: Wait::UpTo(ms(millis)), ..terms() }
}

#[test]
fn a_writer_yields_after_a_long_turn() {
    for nodes in [3, 5] {
        for mode in [Mode::Exclusive, Mode::Shared] {
            for request in [terms(), within(10_000), within(500)] {
                assert!(yields(after_turn(nodes, Terms { mode, ..terms() }, 60), request, 60));
            }
        }
    }
}

#[test]
fn no_other_writer_yields() {
    let after_long_turn = || after_turn(3, terms(), 1000);

    assert!(!yields(after_turn(3, terms(), 10), terms(), 10), "after a short turn");
    assert!(!yields(after_long_turn(), terms(), 2000), "after a pause");
    assert!(!yields(after_long_turn(), Terms::new("other", ms(30_000)), 1000), "for another key");
    assert!(!yields(after_long_turn(), Terms { wait: Wait::Try, ..terms() }, 1000), "in a try");
}

#[test]
fn a_writer_that_yields_keeps_its_position_until_its_timeout() {
    let mut coordinator = after_turn(3, terms(), 1000);
    let lock = coordinator.acquire(within(3000), at(1000)).lock();

    assert_eq!(play(&mut coordinator, FirstNode::NextHolder, 1000, 3990), 1);
    assert_eq!(coordinator.state(lock, at(3990)), State::Acquiring);
}

#[test]
fn neither_a_stale_lease_nor_a_hung_node_makes_a_writer_time_out() {
    for first in [FirstNode::StaleLease, FirstNode::Hangs] {
        for timeout in [100, 300, 700, 2000] {
            let mut coordinator = after_turn(3, terms(), 1000);
            let lock = coordinator.acquire(within(timeout), at(1000)).lock();

            play(&mut coordinator, first, 1000, 1000 + timeout - 10);
            assert!(is_held(&mut coordinator, lock), "within {timeout} ms");
        }
    }
}

/// A request for a contended key skips its round, so it would queue behind the stale lease without noticing.
#[test]
fn a_stale_lease_does_not_make_the_key_of_a_lone_loop_count_as_contended() {
    for timeout in [300, 1000] {
        let mut coordinator = after_turn(3, terms(), 1000);

        for start in (1000..15_000).step_by(500) {
            let call = coordinator.acquire_with(within(timeout), 1, |_, _| true, at(start));
            play(&mut coordinator, FirstNode::StaleLease, start, start + 290);
            assert!(is_held(&mut coordinator, call.lock()), "at {start}, with a timeout of {timeout} ms");

            coordinator.accept(call, at(start + 290));
            play(&mut coordinator, FirstNode::StaleLease, start + 300, start + 490);
            coordinator.release(call.lock(), at(start + 490));
            play(&mut coordinator, FirstNode::StaleLease, start + 490, start + 490);
        }
    }
}
