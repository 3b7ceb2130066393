//! A renewal or a downgrade without a reply may arrive after later commands.

use redis::Value;
use redislock_engine::{Call, Coordinator, Event, LockId, Mode, State, Terms, Wait};

use super::{coordinator, exchange, holder, terms, text};
use crate::{at, error, ms};

/// What a holder may rely on after a grant for 30 seconds, and for 600 seconds.
const SHORT_VALIDITY: u64 = 29_698;
const LONG_VALIDITY: u64 = 593_998;

fn grant(_: usize, command: &str) -> Value {
    if command.starts_with("LOCK.REENTER") {
        Value::Array(vec![Value::Int(1), Value::Int(7)])
    } else {
        Value::Int(7)
    }
}

fn reentrant(mode: Mode) -> Terms {
    Terms { owner: b"worker"[..].into(), own: false, nth: Some(1), mode, wait: Wait::Try, ..terms() }
}

fn has_succeeded(coordinator: &mut Coordinator, call: Call) -> bool {
    let mut events = std::iter::from_fn(|| coordinator.poll_event());

    events.any(|event| matches!(event, Event::Done(done, Ok(())) if done == call))
}

/// Returns the lock if the request succeeds at once, at nodes that grant everything.
fn try_acquire(coordinator: &mut Coordinator, terms: Terms, now: u64) -> Option<LockId> {
    let call = coordinator.acquire(terms, at(now));
    exchange(coordinator, now, grant);

    if !has_succeeded(coordinator, call) {
        coordinator.cancel(call, at(now));
        return None;
    }

    coordinator.accept(call, at(now));
    Some(call.lock())
}

/// The first node does not answer this command. The other nodes grant it.
fn leave_unanswered(coordinator: &mut Coordinator, command: &str, now: u64) {
    let transmits: Vec<_> = std::iter::from_fn(|| coordinator.poll_transmit()).collect();
    assert!(!transmits.is_empty());

    for transmit in transmits {
        assert_eq!(text(&transmit), command);

        match transmit.node() {
            0 => coordinator.handle_failure(&transmit, "no reply", at(now)),
            node => coordinator.handle_replies(&transmit, vec![grant(node, command)], at(now)),
        }
    }
}

/// Extends the lock to 600 seconds, while `absent_node` is unavailable.
fn extend(coordinator: &mut Coordinator, lock: LockId, absent_node: Option<usize>, now: u64) {
    coordinator.renew(lock, Some(ms(600_000)), at(now));

    let sent = exchange(coordinator, now, |node, command| {
        if Some(node) == absent_node { error("LOADING the dataset") } else { grant(node, command) }
    });
    assert_eq!(sent, ["LOCK.RENEW 600000"]);
}

#[track_caller]
fn assert_validity(coordinator: &mut Coordinator, lock: LockId, now: u64, validity: u64) {
    assert_eq!(coordinator.state(lock, at(now)), State::Held { fence: 7, valid_until: at(now + validity) });
}

#[test]
fn an_unanswered_renewal_limits_only_a_majority_that_needs_its_node() {
    for (absent_node, validity) in [(0, LONG_VALIDITY), (1, SHORT_VALIDITY)] {
        let (mut coordinator, lock) = holder(3, terms());
        coordinator.renew(lock, None, at(0));
        leave_unanswered(&mut coordinator, "LOCK.RENEW 30000", 0);

        extend(&mut coordinator, lock, Some(absent_node), 1_000);

        assert_validity(&mut coordinator, lock, 1_000, validity);
    }
}

#[test]
fn an_unanswered_renewal_with_gt_limits_nothing() {
    let (mut coordinator, lock) = holder(1, terms());
    coordinator.handle_timeout(at(10_000));
    leave_unanswered(&mut coordinator, "LOCK.RENEW 30000 GT", 10_000);

    extend(&mut coordinator, lock, None, 10_000);

    assert_validity(&mut coordinator, lock, 10_000, LONG_VALIDITY);
}

#[test]
fn an_unanswered_renewal_limits_a_nested_hold_and_an_upgrade() {
    for outer_mode in [Mode::Exclusive, Mode::Shared] {
        let mut coordinator = coordinator(1);
        let lock = try_acquire(&mut coordinator, reentrant(outer_mode), 0).unwrap();
        coordinator.renew(lock, None, at(0));
        leave_unanswered(&mut coordinator, "LOCK.RENEW 30000", 0);
        extend(&mut coordinator, lock, None, 0);

        try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 1_000).unwrap();

        assert_validity(&mut coordinator, lock, 1_000, SHORT_VALIDITY);
    }
}

#[test]
fn the_background_renews_and_retries_within_the_ttl_of_an_unanswered_renewal() {
    let (mut coordinator, lock) = holder(1, terms());
    coordinator.renew(lock, None, at(0));
    leave_unanswered(&mut coordinator, "LOCK.RENEW 30000", 0);
    extend(&mut coordinator, lock, None, 0);

    for now in (10_000..25_000).step_by(1_500) {
        let sent = exchange(&mut coordinator, now, |_, _| error("LOADING the dataset"));
        assert_eq!(sent, ["LOCK.RENEW 600000 GT"], "at {now}");
    }
    exchange(&mut coordinator, 25_000, grant);

    assert_validity(&mut coordinator, lock, 25_000, SHORT_VALIDITY);
}

#[test]
fn the_unanswered_renewal_of_an_owner_that_was_replaced_limits_nothing() {
    let mut coordinator = coordinator(1);
    let call = coordinator.acquire(terms(), at(0));
    let request = coordinator.poll_transmit().unwrap();
    coordinator.handle_replies(&request, vec![error("HELD 7 this owner holds the lock")], at(0));
    leave_unanswered(&mut coordinator, "LOCK.RENEW 30000", 0);

    exchange(&mut coordinator, 1_000, grant);
    coordinator.accept(call, at(1_000));
    extend(&mut coordinator, call.lock(), None, 1_000);

    assert_validity(&mut coordinator, call.lock(), 1_000, LONG_VALIDITY);
}

fn reader_with_unanswered_downgrade(nodes: usize) -> (Coordinator, LockId) {
    let mut coordinator = coordinator(nodes);
    let lock = try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 0).unwrap();

    coordinator.downgrade(lock, at(0));
    leave_unanswered(&mut coordinator, "LOCK.DOWNGRADE", 0);

    (coordinator, lock)
}

#[test]
fn no_upgrade_is_sent_for_one_ttl_after_an_unanswered_downgrade() {
    let (mut coordinator, _) = reader_with_unanswered_downgrade(1);
    exchange(&mut coordinator, 25_000, grant);

    let call = coordinator.acquire(reentrant(Mode::Exclusive), at(29_999));
    coordinator.cancel(call, at(29_999));
    assert!(coordinator.poll_transmit().is_none());

    assert!(try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 30_000).is_some());
}

#[test]
fn an_unanswered_downgrade_also_delays_the_next_exclusive_lock_of_its_owner() {
    let (mut coordinator, lock) = reader_with_unanswered_downgrade(1);
    coordinator.release(lock, at(0));
    exchange(&mut coordinator, 0, grant);

    assert!(try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 0).is_none());
    assert!(try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 30_000).is_some());
}

#[test]
fn an_unanswered_downgrade_delays_no_reader_and_no_other_key_or_owner() {
    let (mut coordinator, _) = reader_with_unanswered_downgrade(1);
    let other_key = Terms { keys: [b"other".to_vec()].into(), ..reentrant(Mode::Exclusive) };
    let other_owner = Terms { owner: b"other"[..].into(), ..reentrant(Mode::Exclusive) };

    for terms in [reentrant(Mode::Shared), other_key, other_owner] {
        assert!(try_acquire(&mut coordinator, terms, 0).is_some());
    }
}

#[test]
fn an_unanswered_downgrade_delays_no_upgrade_over_several_nodes() {
    let (mut coordinator, _) = reader_with_unanswered_downgrade(2);

    assert!(try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 0).is_some());
}

#[test]
fn the_unanswered_cleanup_of_a_cancelled_upgrade_delays_no_upgrade() {
    let mut coordinator = coordinator(1);
    try_acquire(&mut coordinator, reentrant(Mode::Shared), 0).unwrap();

    let call = coordinator.acquire(reentrant(Mode::Exclusive), at(0));
    coordinator.poll_transmit().unwrap();
    coordinator.cancel(call, at(0));
    leave_unanswered(&mut coordinator, "LOCK.RELEASE HOLD 2; LOCK.DOWNGRADE", 0);

    assert!(try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 0).is_some());
}

#[test]
fn an_upgrade_does_not_count_if_an_earlier_downgrade_fails_while_it_is_under_way() {
    for is_answered in [true, false] {
        let mut coordinator = coordinator(1);
        let lock = try_acquire(&mut coordinator, reentrant(Mode::Exclusive), 0).unwrap();
        coordinator.downgrade(lock, at(0));
        let downgrade = coordinator.poll_transmit().unwrap();
        let call = coordinator.acquire(reentrant(Mode::Exclusive), at(0));

        if is_answered {
            coordinator.handle_replies(&downgrade, vec![Value::Int(7)], at(0));
        } else {
            coordinator.handle_failure(&downgrade, "no reply", at(0));
        }
        exchange(&mut coordinator, 0, grant);

        assert_eq!(has_succeeded(&mut coordinator, call), is_answered);
    }
}
