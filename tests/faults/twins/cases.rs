//! Tests of the verdict on twins, with small hand-written runs.

use std::time::Duration;

use super::fault::Fault;
use super::verdict::{Answer, Incident, Locks, Tenure, needless_losses};
use crate::group::Manager;
use crate::history::At;

/// An attempt to renew: when it was sent and when it ended, in seconds, and its answer.
type Attempt = (u64, u64, Answer);

const RENEWED: Answer = Answer::Renewed { left_on_server: None };

const KEPT: &[Attempt] = &[(10, 10, RENEWED), (20, 20, RENEWED), (30, 30, RENEWED), (40, 40, RENEWED)];
const REFUSED: &[Attempt] = &[(10, 10, RENEWED), (20, 20, Answer::Failed), (40, 40, Answer::Failed)];

const STALL: Incident = Incident {
    fault: Fault::Stall,
    manager: Manager::Sentinel,
    has_aof: true,
    outage: Duration::from_secs(16),
    was_replaced: false,
};

/// A lock that was acquired at 0 s.
fn tenure(attempts: &[Attempt]) -> Tenure {
    let mut tenure = Tenure::since(At::ZERO);
    for (sent, ended, answer) in attempts {
        tenure.note(At::from_secs(*sent), At::from_secs(*ended), *answer);
    }

    tenure
}

/// The second at which the lease was lost without need.
fn needless_loss(lease: &[Attempt], twin: &[Attempt], incident: Incident) -> Option<u64> {
    let job = Locks { key: "k".to_owned(), lease: tenure(lease), twin: tenure(twin) };

    needless_losses(&[job], &incident).first().map(|loss| loss.at.as_secs())
}

fn is_excused(incident: Incident) -> bool {
    needless_loss(REFUSED, KEPT, incident).is_none()
}

#[test]
fn a_lease_that_is_kept_passes_whatever_its_twin_does() {
    assert_eq!(needless_loss(KEPT, KEPT, STALL), None);
    assert_eq!(needless_loss(KEPT, REFUSED, STALL), None);
}

#[test]
fn refusals_fail_the_run_only_if_they_last_until_the_deadline() {
    let renewed_in_time = [(10, 10, RENEWED), (20, 20, Answer::Failed), (39, 39, RENEWED)];

    assert_eq!(needless_loss(REFUSED, KEPT, STALL), Some(40));
    assert_eq!(needless_loss(&renewed_in_time, KEPT, STALL), None);
}

#[test]
fn a_lease_that_the_server_denies_is_lost_at_once() {
    assert_eq!(needless_loss(&[(10, 11, Answer::NotHeld)], KEPT, STALL), Some(11));
}

#[test]
fn a_lease_counts_from_its_request_and_a_late_renewal_does_not_save_it() {
    assert_eq!(needless_loss(&[(10, 13, RENEWED), (39, 41, RENEWED)], KEPT, STALL), Some(40));
}

#[test]
fn a_lease_may_be_lost_if_its_twin_is_lost_then_or_later() {
    let lost_at_the_successor = [KEPT, &[(50, 50, Answer::NotHeld)]].concat();

    assert_eq!(needless_loss(REFUSED, REFUSED, STALL), None);
    assert_eq!(needless_loss(REFUSED, &lost_at_the_successor, STALL), None);
}

#[test]
fn a_twin_that_is_renewed_in_its_last_three_seconds_does_not_count() {
    let renewed_at = |second| [(10, 10, RENEWED), (second, second, RENEWED), (45, 45, RENEWED)];
    let left_on_server =
        |seconds| [(10, 10, Answer::Renewed { left_on_server: Some(Duration::from_secs(seconds)) })];

    assert_eq!(needless_loss(REFUSED, &renewed_at(38), STALL), None);
    assert_eq!(needless_loss(REFUSED, &renewed_at(37), STALL), Some(40));
    assert_eq!(needless_loss(REFUSED, &left_on_server(2), STALL), None);
    assert_eq!(needless_loss(REFUSED, &left_on_server(3), STALL), Some(40));
}

#[test]
fn only_a_long_isolation_from_voters_without_a_failover_is_excused() {
    let isolation = Incident { fault: Fault::Isolation, ..STALL };

    assert!(is_excused(isolation));
    assert!(is_excused(Incident { manager: Manager::Cluster, ..isolation }));
    assert!(!is_excused(Incident { manager: Manager::Person, ..isolation }));
    assert!(!is_excused(Incident { was_replaced: true, ..isolation }));
    assert!(!is_excused(Incident { outage: Duration::from_secs(15), ..isolation }));
    assert!(!is_excused(Incident { fault: Fault::ReplicaIsolation, ..isolation }));
}

#[test]
fn late_replicas_excuse_a_restart_only_under_sentinel() {
    let restart = Incident { fault: Fault::RestartBeforeReplicas, ..STALL };

    assert!(is_excused(restart));
    assert!(!is_excused(Incident { manager: Manager::Cluster, ..restart }));
    assert!(!is_excused(Incident { fault: Fault::Restart, ..restart }));
}

#[test]
fn a_crash_is_excused_only_without_an_aof_and_without_voters() {
    let crash = Incident { fault: Fault::Crash, manager: Manager::Person, has_aof: false, ..STALL };

    assert!(is_excused(crash));
    assert!(!is_excused(Incident { has_aof: true, ..crash }));
    assert!(!is_excused(Incident { manager: Manager::Sentinel, ..crash }));
    assert!(!is_excused(Incident { manager: Manager::Cluster, ..crash }));
    assert!(!is_excused(Incident { fault: Fault::Restart, ..crash }));
}
