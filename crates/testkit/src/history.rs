//! Checks the holds that concurrent clients record for mutual exclusion and increasing fencing tokens.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Instant;

/// How a lock was held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// With no other holder.
    Exclusive,
    /// Together with other shared holders.
    Shared,
}

/// Identifies a hold in a [`HistoryChecker`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldId(usize);

/// A thread-safe history of holds.
///
/// A hold is the interval in which its owner may act. It begins when the owner receives the grant. It ends when the
/// owner sends the release, or when the lease may have expired by the owner's clock, whichever is first.
#[derive(Debug, Default)]
pub struct HistoryChecker {
    holds: Mutex<Vec<Hold>>,
}

#[derive(Clone, Debug)]
struct Hold {
    key: String,
    owner: String,
    mode: Mode,
    fence: i64,
    from: Instant,
    until: Instant,
}

impl HistoryChecker {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    fn holds(&self) -> std::sync::MutexGuard<'_, Vec<Hold>> {
        self.holds.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Records a grant whose reply arrived at `granted_at`, and on which its owner relies until `valid_until`.
    pub fn granted(
        &self,
        key: &str,
        owner: &str,
        mode: Mode,
        fence: i64,
        granted_at: Instant,
        valid_until: Instant,
    ) -> HoldId {
        let mut holds = self.holds();
        let (key, owner) = (key.to_owned(), owner.to_owned());
        holds.push(Hold { key, owner, mode, fence, from: granted_at, until: valid_until });
        HoldId(holds.len() - 1)
    }

    /// Records a renewal that was confirmed.
    ///
    /// # Panics
    /// If the hold is from another checker.
    pub fn renewed(&self, hold: HoldId, valid_until: Instant) {
        self.holds()[hold.0].until = valid_until;
    }

    /// Ends a hold. `at` is a time before the owner sent the release, or the time when it learned of the loss.
    ///
    /// # Panics
    /// If the hold is from another checker.
    pub fn released(&self, hold: HoldId, at: Instant) {
        let mut holds = self.holds();
        let until = &mut holds[hold.0].until;
        *until = at.min(*until);
    }

    /// The number of recorded grants.
    pub fn len(&self) -> usize {
        self.holds().len()
    }

    /// Whether no grant was recorded.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Describes each exclusive hold that overlaps another hold, and each fencing token that fails to increase.
    pub fn violations(&self) -> Vec<String> {
        let mut by_key: HashMap<String, Vec<Hold>> = HashMap::new();
        for hold in self.holds().iter() {
            by_key.entry(hold.key.clone()).or_default().push(hold.clone());
        }
        by_key.into_values().flat_map(violations_of_key).collect()
    }

    /// Asserts that the history has no [violations](Self::violations).
    ///
    /// # Panics
    /// If it has any. The message lists them.
    #[track_caller]
    pub fn check(&self) {
        let violations = self.violations();
        assert!(violations.is_empty(), "of {} grants:\n{}", self.len(), violations.join("\n"));
    }
}

fn violations_of_key(mut holds: Vec<Hold>) -> Vec<String> {
    let mut found = Vec::new();
    // An `Instant` is hard to read, so times are printed relative to the first grant.
    let Some(start) = holds.iter().map(|hold| hold.from).min() else { return found };
    let told = |hold: &Hold| {
        let ms = |at: Instant| at.saturating_duration_since(start).as_secs_f64() * 1e3;
        let Hold { owner, mode, fence, from, until, .. } = hold;
        format!("{owner:?} ({mode:?}, fence {fence}, {:.3} to {:.3} ms)", ms(*from), ms(*until))
    };
    holds.sort_by_key(|hold| hold.fence);
    for pair in holds.windows(2) {
        if pair[0].fence == pair[1].fence {
            found.push(format!(
                "{}: one fence twice: {} and {}",
                pair[0].key,
                told(&pair[0]),
                told(&pair[1])
            ));
        }
    }
    // A lease that expired before its reply arrived was never used, and the time of its grant is unknown.
    holds.retain(|hold| hold.from < hold.until);
    holds.sort_by_key(|hold| hold.from);
    // The earlier holds with the latest end and the highest token: [among exclusive holds, among all holds].
    let mut longest: [Option<&Hold>; 2] = [None; 2];
    let mut highest: [Option<&Hold>; 2] = [None; 2];
    for hold in &holds {
        // A shared hold is compared with exclusive ones, an exclusive one with all.
        let which = usize::from(hold.mode == Mode::Exclusive);
        if let Some(before) = longest[which].filter(|before| before.until > hold.from) {
            found.push(format!("{}: two holders at a time: {} and {}", hold.key, told(before), told(hold)));
        }
        if let Some(before) = highest[which].filter(|before| before.fence >= hold.fence) {
            found.push(format!(
                "{}: a fence that does not rise: {} and then {}",
                hold.key,
                told(before),
                told(hold)
            ));
        }
        for among in if hold.mode == Mode::Exclusive { 0..2 } else { 1..2 } {
            if longest[among].is_none_or(|before| before.until < hold.until) {
                longest[among] = Some(hold);
            }
            if highest[among].is_none_or(|before| before.fence < hold.fence) {
                highest[among] = Some(hold);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::LazyLock;
    use std::time::Duration;

    use super::Mode::{Exclusive, Shared};
    use super::*;

    const OVERLAP: &str = "two holders at a time";
    const TOKEN_OUT_OF_ORDER: &str = "a fence that does not rise";
    const DUPLICATE_TOKEN: &str = "one fence twice";

    fn at(ms: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);

        *START + Duration::from_millis(ms)
    }

    /// Records holds of one lock, each given as its mode, its token and its interval in milliseconds.
    fn history_of(holds: &[(Mode, i64, Range<u64>)]) -> HistoryChecker {
        let history = HistoryChecker::new();
        for (mode, token, interval) in holds {
            let owner = format!("owner {token}");
            history.granted("k", &owner, *mode, *token, at(interval.start), at(interval.end));
        }

        history
    }

    #[track_caller]
    fn assert_violation(history: &HistoryChecker, expected: &str) {
        let violations = history.violations().join("\n");

        assert!(violations.contains(expected), "expected {expected:?}, got {violations:?}");
    }

    #[test]
    fn an_empty_history_is_valid() {
        history_of(&[]).check();
    }

    #[test]
    fn exclusive_holds_must_not_overlap() {
        let adjacent = history_of(&[(Exclusive, 1, 0..10), (Exclusive, 2, 10..20)]);
        let overlapping = history_of(&[(Exclusive, 1, 0..11), (Exclusive, 2, 10..20)]);

        adjacent.check();
        assert_violation(&overlapping, OVERLAP);
    }

    #[test]
    fn an_empty_hold_does_not_hide_an_overlap() {
        let history = history_of(&[(Exclusive, 1, 0..30), (Exclusive, 2, 10..10), (Exclusive, 3, 20..40)]);

        assert_violation(&history, OVERLAP);
    }

    #[test]
    fn shared_holds_may_overlap_in_any_token_order() {
        history_of(&[(Shared, 2, 0..10), (Shared, 1, 5..20), (Exclusive, 3, 20..21)]).check();
    }

    #[test]
    fn shared_and_exclusive_holds_must_not_overlap() {
        let shared_first = history_of(&[(Shared, 1, 0..10), (Shared, 2, 5..8), (Exclusive, 3, 9..21)]);
        let exclusive_first = history_of(&[(Exclusive, 3, 0..10), (Shared, 4, 9..21)]);

        assert_violation(&shared_first, OVERLAP);
        assert_violation(&exclusive_first, OVERLAP);
    }

    #[test]
    fn an_exclusive_hold_needs_a_higher_token_than_earlier_holds() {
        let after_exclusive = history_of(&[(Exclusive, 2, 0..10), (Exclusive, 1, 10..20)]);
        let after_shared = history_of(&[(Shared, 5, 0..10), (Exclusive, 3, 10..21)]);

        assert_violation(&after_exclusive, TOKEN_OUT_OF_ORDER);
        assert_violation(&after_shared, TOKEN_OUT_OF_ORDER);
    }

    #[test]
    fn a_token_must_not_be_granted_twice() {
        let history = history_of(&[(Exclusive, 2, 0..10), (Exclusive, 2, 10..20)]);

        assert_violation(&history, DUPLICATE_TOKEN);
    }

    #[test]
    fn a_lease_may_expire_before_its_reply_arrives() {
        let history = HistoryChecker::new();

        history.granted("k", "A", Exclusive, 1, at(10), at(5));

        history.check();
    }

    #[test]
    fn different_locks_are_checked_independently() {
        let history = history_of(&[(Exclusive, 1, 0..10), (Exclusive, 2, 10..40)]);

        history.granted("other", "owner 2", Exclusive, 1, at(10), at(20));

        history.check();
    }

    #[test]
    fn a_hold_ends_at_its_earliest_release() {
        let history = HistoryChecker::new();
        let hold = history.granted("k", "A", Exclusive, 1, at(0), at(100));

        history.released(hold, at(10));
        history.released(hold, at(50));
        history.granted("k", "B", Exclusive, 2, at(10), at(20));

        history.check();
    }

    #[test]
    fn a_renewal_extends_a_hold() {
        let history = history_of(&[(Exclusive, 1, 0..10)]);
        let hold = history.granted("k", "B", Exclusive, 2, at(10), at(20));

        history.renewed(hold, at(40));
        history.check();

        history.granted("k", "C", Exclusive, 3, at(39), at(50));
        assert_eq!(history.violations().len(), 1);
        assert_violation(&history, OVERLAP);
    }
}
