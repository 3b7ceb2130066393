//! The reply to a background renewal may arrive after its timeout.

use redis::Value;
use redislock_engine::{Coordinator, LossReason, State, Terms, Transmit};

use super::{coordinator, exchange, grant, holder, terms, text};
use crate::{at, error, ms};

fn held_until(end: u64) -> State {
    State::Held { fence: 7, valid_until: at(end) }
}

/// Lets the first background renewal time out at all nodes. Returns its transmits.
fn time_out_renewal(coordinator: &mut Coordinator) -> Vec<Transmit> {
    coordinator.handle_timeout(at(10_000));
    let transmits: Vec<_> = std::iter::from_fn(|| coordinator.poll_transmit()).collect();

    for transmit in &transmits {
        assert_eq!(text(transmit), "LOCK.RENEW 30000 GT");
        coordinator.handle_failure(transmit, "no reply", at(10_500));
    }
    transmits
}

#[test]
fn a_late_grant_extends_the_lease_from_when_the_renewal_was_sent() {
    let (mut coordinator, lock) = holder(1, terms());
    let renewal = &time_out_renewal(&mut coordinator)[0];

    coordinator.handle_replies(renewal, vec![Value::Int(7)], at(16_000));

    assert_eq!(coordinator.state(lock, at(16_000)), held_until(39_698));
}

#[test]
fn the_retry_does_not_wait_for_a_late_reply() {
    let (mut coordinator, lock) = holder(1, terms());
    time_out_renewal(&mut coordinator);

    assert_eq!(exchange(&mut coordinator, 12_000, grant), ["LOCK.RENEW 30000 GT"]);
    assert_eq!(coordinator.state(lock, at(12_000)), held_until(41_698));
}

#[test]
fn a_late_grant_revives_no_lease() {
    let (mut coordinator, lock) = holder(1, terms());
    let renewal = &time_out_renewal(&mut coordinator)[0];

    coordinator.handle_replies(renewal, vec![Value::Int(7)], at(29_698));

    assert_eq!(coordinator.state(lock, at(29_698)), State::Lost(LossReason::Lapsed));
}

#[test]
fn a_late_error_or_a_lower_token_extends_nothing() {
    for reply in [error("LOADING the dataset"), Value::Nil, Value::Int(6)] {
        let (mut coordinator, lock) = holder(1, terms());
        let renewal = &time_out_renewal(&mut coordinator)[0];

        coordinator.handle_replies(renewal, vec![reply], at(16_000));

        assert_eq!(coordinator.state(lock, at(16_000)), held_until(29_698));
    }
}

#[test]
fn a_late_grant_does_not_undo_a_shorter_ttl_that_was_sent_after_it() {
    let (mut coordinator, lock) = holder(1, terms());
    let renewal = &time_out_renewal(&mut coordinator)[0];
    coordinator.renew(lock, Some(ms(5_000)), at(10_500));

    coordinator.handle_replies(renewal, vec![Value::Int(7)], at(11_000));

    assert_eq!(coordinator.state(lock, at(11_000)), held_until(15_448));
}

#[test]
fn a_late_grant_from_one_of_three_nodes_extends_nothing() {
    let (mut coordinator, lock) = holder(3, terms());
    let renewal = &time_out_renewal(&mut coordinator)[0];

    coordinator.handle_replies(renewal, vec![Value::Int(7)], at(16_000));

    assert_eq!(coordinator.state(lock, at(16_000)), held_until(29_698));
}

#[test]
fn with_three_nodes_a_background_renewal_waits_for_5_seconds_or_a_quarter_of_its_ttl() {
    for (ttl, timeout) in [(600_000, 5000), (30_000, 5000), (6000, 1500), (1200, 300)] {
        let mut coordinator = coordinator(3);
        let call = coordinator.acquire(Terms::new("k", ms(ttl)), at(0));
        exchange(&mut coordinator, 0, grant);
        coordinator.accept(call, at(0));

        coordinator.handle_timeout(at(ttl / 3));

        let timeouts: Vec<_> = std::iter::from_fn(|| coordinator.poll_transmit()?.timeout()).collect();
        assert_eq!(timeouts, [ms(timeout); 3], "with a TTL of {ttl} ms");
    }
}

#[test]
fn the_holders_own_renewal_keeps_the_node_timeout() {
    let (mut coordinator, lock) = holder(3, terms());
    coordinator.renew(lock, None, at(1000));

    assert_eq!(coordinator.poll_transmit().unwrap().timeout(), Some(ms(500)));
}
