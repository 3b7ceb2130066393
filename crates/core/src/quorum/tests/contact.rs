//! When a primary without the setting `replicas` stops, and when that ends.

use crate::quorum::{Contact, Follower, Sentinels};
use crate::time::Millis;

/// The end of the replication stream at each survey.
const OFFSET: u64 = 100;

const SILENT: Follower = Follower { is_silent: true, offset: Some(OFFSET) };
const HEARD: Follower = Follower { is_silent: false, offset: Some(OFFSET) };
const BACK: Follower = Follower { is_silent: false, offset: Some(OFFSET + 1) };
const LOADING: Follower = Follower { is_silent: false, offset: Some(0) };
const SYNCING: Follower = Follower { is_silent: false, offset: None };

struct Primary {
    contact: Contact,
    now: Millis,
}

impl Primary {
    /// Its previous process had so many replicas under Sentinel.
    fn restarted(replicas: usize) -> Self {
        Self { contact: Contact::restarted(replicas), now: Millis(1_000_000) }
    }

    fn new() -> Self {
        Self::restarted(0)
    }

    /// Surveys once a second. Each letter is a machine with a Sentinel. Returns whether the primary is stopped at the end.
    fn run(&mut self, seconds: u64, replicas: &[Follower], subscribed: &str, heard: &str) -> bool {
        let sentinels = Sentinels {
            subscribed: subscribed.split_whitespace().collect(),
            heard: heard.split_whitespace().collect(),
        };

        for _ in 0..seconds {
            self.now = self.now.plus(1_000);
            self.contact.survey(replicas, OFFSET, self.now);

            if self.contact.needs_watch_check(self.now) {
                self.contact.note_watch(!subscribed.is_empty(), self.now);
            }
            if self.contact.needs_sentinels(self.now) {
                self.contact.note_sentinels(&sentinels, self.now);
            }
        }

        self.contact.is_stopped(self.now)
    }

    fn cut_off() -> Self {
        let mut primary = Self::new();

        assert!(!primary.run(1, &[SILENT, SILENT], "a b c", "a"));
        assert!(primary.run(1, &[SILENT, SILENT], "a b c", "a"));
        primary
    }

    fn stalled(replicas: &[Follower], millis: u64) -> Self {
        let mut primary = Self::new();

        primary.run(1, replicas, "", "");
        primary.now = primary.now.plus(millis);
        primary
    }
}

#[test]
fn only_the_silence_of_most_replicas_and_of_most_machines_stops_a_primary() {
    let stops = |replicas, subscribed, heard| Primary::new().run(60, replicas, subscribed, heard);

    assert!(stops(&[SILENT], "a b c", "a"));
    assert!(stops(&[SILENT], "b c", ""));
    assert!(stops(&[SILENT, SILENT, HEARD], "a b c d e", "a b"));

    assert!(!stops(&[], "a b c", ""));
    assert!(!stops(&[SILENT, HEARD], "a b c", ""));
    assert!(!stops(&[SILENT], "", ""));
    assert!(!stops(&[SILENT], "b", ""));
    assert!(!stops(&[SILENT], "a b c", "a c"));
    assert!(!stops(&[SILENT], "a b c d", "a c"));
}

#[test]
fn an_address_without_a_subscription_counts_for_nothing() {
    assert!(Primary::new().run(2, &[SILENT], "a b c", "a x y z"));
}

#[test]
fn a_healthy_primary_does_not_read_its_sentinels_and_a_stopped_one_once_a_second() {
    let mut healthy = Primary::new();
    healthy.run(5, &[HEARD, SILENT], "a b c", "a b c");
    assert!(!healthy.contact.needs_sentinels(healthy.now.plus(1_000)));

    let Primary { contact, now } = Primary::cut_off();
    assert_eq!([999, 1_000].map(|later| contact.needs_sentinels(now.plus(later))), [false, true]);
}

#[test]
fn a_stop_outlasts_the_silent_connections() {
    assert!(Primary::cut_off().run(3_600, &[], "a", "a"));
}

#[test]
fn a_replica_is_back_only_when_it_has_acknowledged_a_later_write() {
    let mut primary = Primary::cut_off();
    assert!(!primary.contact.must_ask(&[SILENT, SILENT]));
    assert!(primary.contact.must_ask(&[SILENT, HEARD]));

    assert!(primary.run(60, &[HEARD, HEARD], "a b c", "a"));
}

#[test]
fn it_ends_when_all_replicas_are_back_and_have_had_time_to_notice_that() {
    for (replicas, delay) in [([BACK, BACK], 200), ([BACK, SYNCING], 1_000)] {
        let mut primary = Primary::cut_off();
        assert!(primary.run(1, &replicas, "a b c", "a"));

        for (later, is_stopped) in [(delay - 1, true), (delay, false)] {
            let now = primary.now.plus(later);

            primary.contact.survey(&replicas, OFFSET, now);
            assert_eq!(primary.contact.is_stopped(now), is_stopped, "{replicas:?} after {later} ms");
        }
    }
}

#[test]
fn under_sentinel_half_of_the_replicas_must_stay_for_twelve_seconds() {
    for replicas in [&[BACK][..], &[SYNCING], &[SILENT, BACK]] {
        let mut primary = Primary::cut_off();

        assert!(primary.run(12, replicas, "a b c", "a"), "{replicas:?}");
        assert!(!primary.run(1, replicas, "a b c", "a"), "{replicas:?}");
    }

    assert!(Primary::restarted(3).run(20, &[BACK], "a b c", "a b c"));
}

#[test]
fn without_sentinel_they_must_stay_for_three_seconds() {
    let mut kept = Primary::stalled(&[HEARD, HEARD], 8_000);
    assert!(kept.run(4, &[BACK], "", ""));
    assert!(!kept.run(1, &[BACK], "", ""));

    let mut replaced = Primary::stalled(&[HEARD, HEARD], 8_000);
    assert!(replaced.run(3, &[BACK], "", ""));
    assert!(replaced.run(15, &[], "", ""));
}

#[test]
fn under_sentinel_a_replica_that_has_left_is_missed_for_five_minutes() {
    for (seconds, sentinels, is_missed) in [(299, "a", true), (300, "a", false), (1, "", false)] {
        let mut primary = Primary::new();
        primary.run(1, &[HEARD, HEARD], sentinels, sentinels);
        primary.run(seconds, &[HEARD], sentinels, sentinels);
        assert_eq!(primary.contact.candidates() == 2, is_missed);

        primary.now = primary.now.plus(8_000);
        assert_eq!(primary.run(3, &[BACK], sentinels, sentinels), is_missed);
    }
}

#[test]
fn an_administrator_excuses_only_the_present_silence() {
    let mut primary = Primary::cut_off();
    assert!(primary.contact.resume(primary.now));
    assert!(!primary.contact.resume(primary.now));

    assert!(!primary.run(60, &[SILENT, SILENT], "a b c", "a"));
    assert!(!primary.run(1, &[HEARD, HEARD], "a b c", "a b c"));
    assert!(primary.run(2, &[SILENT, SILENT], "a b c", "a"));
}

#[test]
fn an_administrator_can_end_a_stall_before_the_next_survey() {
    let mut primary = Primary::stalled(&[HEARD], 8_000);

    assert!(primary.contact.resume(primary.now));
    assert!(!primary.run(1, &[HEARD], "", ""));
}

#[test]
fn it_ends_when_the_sentinels_have_had_time_to_demote_the_primary() {
    let mut primary = Primary::cut_off();

    assert!(primary.run(19, &[], "a b", "a b"));
    assert!(!primary.run(1, &[], "a b", "a b"));
}

#[test]
fn a_stall_stops_a_primary_with_replicas_before_the_next_survey() {
    assert!(Primary::stalled(&[HEARD], 5_001).run(0, &[], "", ""));
    assert!(!Primary::stalled(&[HEARD], 5_000).run(0, &[], "", ""));
    assert!(!Primary::stalled(&[], 60_000).run(1, &[], "", ""));
}

#[test]
fn after_a_stall_it_waits_for_its_replicas_but_not_for_ever() {
    let mut primary = Primary::stalled(&[HEARD], 8_000);
    assert!(primary.run(2, &[HEARD], "", ""));
    assert!(!primary.run(2, &[BACK], "", ""));

    let mut primary = Primary::stalled(&[HEARD], 8_000);
    assert!(primary.run(20, &[], "", ""));
    assert!(!primary.run(1, &[], "", ""));
}

#[test]
fn a_stall_does_not_count_towards_the_end_of_a_stop() {
    let mut primary = Primary::cut_off();
    primary.run(1, &[], "a", "a");
    primary.now = primary.now.plus(60_000);

    assert!(primary.run(20, &[], "a b c", "a b c"));
}

#[test]
fn a_restart_under_sentinel_is_stopped_for_20_seconds_after_its_data_is_loaded() {
    let mut primary = Primary::restarted(2);
    assert!(primary.run(0, &[], "", ""));

    primary.now = primary.now.plus(600_000);
    assert!(primary.run(20, &[], "", ""));
    assert_eq!(primary.contact.candidates(), 2, "another restart must be stopped, too");

    assert!(!primary.run(1, &[], "", ""));
    assert_eq!(primary.contact.candidates(), 0);
}

#[test]
fn the_stop_of_a_restart_ends_when_the_replicas_have_reconnected() {
    let mut primary = Primary::restarted(2);

    assert!(primary.run(1, &[], "a b c", "a b c"));
    assert!(!primary.run(2, &[BACK, LOADING], "a b c", "a b c"));
}

#[test]
fn replicas_are_candidates_only_while_sentinel_watches_and_a_while_longer() {
    let mut primary = Primary::new();
    primary.run(60, &[HEARD], "", "");
    assert_eq!(primary.contact.candidates(), 0);

    primary.run(10, &[HEARD], "a", "a");
    primary.run(15, &[HEARD], "", "");
    assert_eq!(primary.contact.candidates(), 1);

    primary.run(15, &[HEARD], "", "");
    assert_eq!(primary.contact.candidates(), 0);
}

#[test]
fn a_replica_that_has_left_is_a_candidate_for_five_minutes() {
    let mut primary = Primary::new();
    primary.run(1, &[HEARD, HEARD], "a", "a");

    assert!(!primary.run(299, &[], "a", "a"));
    assert_eq!(primary.contact.candidates(), 2);

    primary.run(1, &[], "a", "a");
    assert_eq!(primary.contact.candidates(), 0);
}
