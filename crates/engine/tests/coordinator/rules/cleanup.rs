//! What a cancellation, a loss and the end of all waits must undo, and what they must leave alone.

use redis::Value;
use redislock_engine::{Call, Coordinator, Error, Event, LossReason, Mode, State, Terms, Wait};

use super::{coordinator, exchange, grant, holder, terms, text};
use crate::{at, error};

/// How a call has ended.
#[derive(Debug, PartialEq)]
enum Ended {
    Done(Call),
    Failed(Call, Error),
    Retry(Call),
}

/// Returns the calls that have ended since the last look.
fn ended(coordinator: &mut Coordinator) -> Vec<Ended> {
    let events = std::iter::from_fn(|| coordinator.poll_event());

    let ended = events.filter_map(|event| match event {
        Event::Done(call, Ok(())) => Some(Ended::Done(call)),
        Event::Done(call, Err(error)) => Some(Ended::Failed(call, error)),
        Event::Retry(call) => Some(Ended::Retry(call)),
        _ => None,
    });
    ended.collect()
}

fn of_worker() -> Terms {
    Terms { owner: b"worker"[..].into(), own: false, ..terms() }
}

#[test]
fn a_cancelled_watch_ends_no_other_call() {
    let (mut coordinator, lock) = holder(1, terms());
    ended(&mut coordinator);
    let [first, cancelled, last] = [(); 3].map(|()| coordinator.watch(lock, at(0)));
    let nested = coordinator.reenter(lock, at(0));

    coordinator.cancel(cancelled, at(0));
    exchange(&mut coordinator, 0, grant);
    assert_eq!(ended(&mut coordinator), [Ended::Done(nested)]);

    coordinator.lose(lock, LossReason::Lapsed, at(0));
    let lost = |call| Ended::Failed(call, Error::Lost(LossReason::Lapsed));
    assert_eq!(ended(&mut coordinator), [lost(first), lost(last)]);
}

#[test]
fn cancelling_a_request_that_waits_for_its_turn_ends_only_that_one() {
    let (mut coordinator, lock) = holder(1, terms());
    ended(&mut coordinator);
    let [running, cancelled, last] = [(); 3].map(|()| coordinator.reenter(lock, at(0)));

    coordinator.cancel(cancelled, at(0));
    exchange(&mut coordinator, 0, grant);

    assert_eq!(ended(&mut coordinator), [Ended::Done(running), Ended::Retry(last)]);
}

#[test]
fn an_unaccepted_hold_is_released_even_if_a_later_one_was_accepted() {
    let (mut coordinator, lock) = holder(1, terms());
    let earlier = coordinator.reenter(lock, at(0));
    exchange(&mut coordinator, 0, grant);
    let later = coordinator.reenter(lock, at(0));
    exchange(&mut coordinator, 0, grant);
    coordinator.accept(later, at(0));

    coordinator.cancel(later, at(0));
    assert!(coordinator.poll_transmit().is_none());

    coordinator.cancel(earlier, at(0));
    assert_eq!(exchange(&mut coordinator, 0, grant), ["LOCK.RELEASE HOLD 3"]);
}

#[test]
fn a_cancelled_takeover_leaves_the_lock_to_its_previous_holder() {
    for is_granted in [false, true] {
        let mut coordinator = coordinator(1);
        let call = coordinator.acquire(Terms { takes_over: true, wait: Wait::Try, ..of_worker() }, at(0));
        let renewal = coordinator.poll_transmit().unwrap();

        if is_granted {
            coordinator.handle_replies(&renewal, vec![Value::Int(7), Value::Nil], at(0));
            assert_eq!(ended(&mut coordinator), [Ended::Done(call)]);
        }
        coordinator.cancel(call, at(0));

        assert!(coordinator.poll_transmit().is_none());
        assert!(coordinator.is_idle());
    }
}

#[test]
fn the_loss_of_one_key_releases_the_others() {
    let keys = [b"a".to_vec(), b"b".to_vec()].into();
    let (mut coordinator, lock) = holder(1, Terms { keys, ..terms() });

    coordinator.renew(lock, None, at(0));
    let renewal = coordinator.poll_transmit().unwrap();
    coordinator.handle_replies(&renewal, vec![Value::Array(vec![Value::Int(7), Value::Nil])], at(0));

    assert!(matches!(coordinator.state(lock, at(0)), State::Lost(_)));
    assert!(text(&coordinator.poll_transmit().unwrap()).starts_with("LOCK.MRELEASE"));
}

#[test]
fn a_failed_release_is_repeated_although_another_owner_or_key_is_requested() {
    let other_owner = Terms { owner: b"other"[..].into(), ..of_worker() };
    let other_key = Terms { keys: [b"other".to_vec()].into(), ..of_worker() };

    for other in [other_owner, other_key] {
        let (mut coordinator, lock) = holder(1, of_worker());
        coordinator.release(lock, at(0));
        exchange(&mut coordinator, 0, |_, _| error("LOADING the dataset"));

        coordinator.acquire(other, at(0));
        exchange(&mut coordinator, 0, grant);

        assert_eq!(exchange(&mut coordinator, 1_000, grant), ["LOCK.RELEASE ALL"]);
    }
}

#[test]
fn ending_the_waits_ends_all_upgrades_and_keeps_the_shared_hold() {
    let upgrade = Terms { nth: Some(1), ..of_worker() };
    let (mut coordinator, lock) = holder(1, Terms { mode: Mode::Shared, ..upgrade.clone() });
    ended(&mut coordinator);
    let [running, deferred] = [(); 2].map(|()| coordinator.acquire(upgrade.clone(), at(0)));

    coordinator.end_waits(at(0));

    let closed = |call| Ended::Failed(call, Error::Closed);
    assert_eq!(ended(&mut coordinator), [closed(deferred), closed(running)]);
    assert!(matches!(coordinator.state(lock, at(0)), State::Held { .. }));
}

#[test]
fn ending_the_waits_begins_with_the_newest_and_spares_a_non_blocking_acquire() {
    let mut coordinator = coordinator(1);
    let [older, newer] = [(); 2].map(|()| coordinator.acquire(terms(), at(0)));
    let non_blocking = coordinator.acquire(Terms { wait: Wait::Try, ..terms() }, at(0));

    coordinator.end_waits(at(0));
    exchange(&mut coordinator, 0, grant);

    let closed = |call| Ended::Failed(call, Error::Closed);
    assert_eq!(ended(&mut coordinator), [closed(newer), closed(older), Ended::Done(non_blocking)]);
}
