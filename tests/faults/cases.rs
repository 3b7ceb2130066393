//! Tests of the history checker, with small hand-written histories that are valid or contain one violation.

use std::time::Duration;

use redislock_testkit::Reply;

use crate::history::{At, Event, History, Mode, Request, Verb};
use crate::judge::judge;
use crate::promises::Promises;

/// Checks a history of the key `k`. Each line is `<sent> <ended> <owner> <verb> [ttl] [wait] = <reply>`, with times in
/// milliseconds. Expects a violation that contains `expected`, or no violation if that is empty.
#[track_caller]
fn check(lines: &[&str], expected: &str) {
    check_with(Promises::ALL, lines, expected);
}

#[track_caller]
fn check_with(promises: Promises, lines: &[&str], expected: &str) {
    let events = lines.iter().map(|line| event(line)).collect();
    check_history(&History { events, ..History::default() }, promises, expected);
}

#[track_caller]
fn check_history(history: &History, promises: Promises, expected: &str) {
    let violations = judge(history, promises);
    let found: Vec<_> = violations.iter().map(|violation| violation.what.as_str()).collect();
    let lines = history.excerpt("k", At::ZERO, At::MAX);

    assert_eq!(found.is_empty(), expected.is_empty(), "{lines}\n{found:#?}");
    assert!(found.join("\n").contains(expected), "{lines}\n{found:#?}");
}

fn event(line: &str) -> Event {
    let (request, reply) = line.split_once(" = ").expect("a request and a reply");
    let words: Vec<_> = request.split_whitespace().collect();
    let number = |index: usize| words.get(index).map(|word| word.parse::<u64>().expect("a number"));
    let (verb, mode) = match words[3] {
        "acquire" => (Verb::Acquire, Mode::Exclusive),
        "share" => (Verb::Acquire, Mode::Shared(None)),
        "share2" => (Verb::Acquire, Mode::Shared(Some(2))),
        "2of5" | "3of5" => (Verb::Acquire, Mode::Shared(Some(5))),
        "binding" => (Verb::Acquire, Mode::Exclusive),
        "nest" => (Verb::Reenter(2), Mode::Exclusive),
        "close" => (Verb::Close, Mode::Exclusive),
        "renew" => (Verb::Renew, Mode::Exclusive),
        "release" => (Verb::Release, Mode::Exclusive),
        "guard" => (Verb::Guard, Mode::Exclusive),
        "info" => (Verb::Info, Mode::Exclusive),
        "receipts" => (Verb::Receipts, Mode::Exclusive),
        "waiters" => (Verb::Waiters, Mode::Exclusive),
        other => panic!("{other}"),
    };
    let (keys, owner) = (vec!["k".to_owned()], words[2].to_owned());
    let request = Request {
        verb,
        keys,
        owner,
        ttl: number(4).unwrap_or(0),
        mode,
        permits: words[3].strip_suffix("of5").map_or(1, |permits| permits.parse().expect("a number")),
        wait: number(5),
        session: words[3] == "binding",
        reclaim: None,
    };
    let at = |index| Duration::from_millis(number(index).expect("a time"));
    Event {
        client: 0,
        request,
        sent: at(0),
        ended: at(1),
        reply: answer(verb, reply),
        ignored: reply == "silence",
    }
}

fn answer(verb: Verb, reply: &str) -> Option<Reply> {
    let text = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
    let owner = |name: &str| {
        let fields = ["holds", "fence", "ttl", "held", "session"].map(|field| [text(field), Reply::Int(1)]);
        let fields = fields.into_iter().flatten();
        Reply::Array([text("owner"), text(name)].into_iter().chain(fields).collect())
    };
    let owners = || Reply::Array(reply.split_whitespace().map(owner).collect());
    Some(match (verb, reply) {
        (_, "null") => Reply::Nil,
        (_, "lost" | "silence") => return None,
        (Verb::Waiters, _) => owners(),
        (Verb::Receipts, _) => Reply::Array(reply.split_whitespace().map(text).collect()),
        (Verb::Info, _) => {
            let fields =
                [text("mode"), text("exclusive"), text("waiters"), Reply::Int(0), text("holders"), owners()];
            Reply::Array(fields.into())
        }
        _ => reply.parse().map_or_else(|_| Reply::Error(reply.to_owned()), Reply::Int),
    })
}

#[test]
fn overlapping_holds() {
    let a = "0 1 A acquire 100 = 5";
    check(&[a, "10 11 A release = 0", "11 12 B acquire 100 = 6"], "");
    check(&[a, "100 101 B acquire 100 = 6"], "");
    check(&[a, "50 51 B acquire 100 = 6"], "overlapping holds");
    check(&[a, "50 51 A renew 100 = 5", "120 121 B acquire 100 = 6"], "overlapping holds");
    check(&[a, "50 51 A release = lost", "60 61 B acquire 100 = 6"], "");
    check(&["0 1 A share 100 = 5", "2 3 B share 100 = 6", "4 5 C share 100 = 7"], "");
    check(&["0 1 A share2 100 = 5", "2 3 B share 100 = 6", "4 5 C share 100 = 7"], "overlapping holds");
}

#[test]
fn more_permits_than_the_limit() {
    let (a, b) = ("0 1 A 3of5 100 = 5", "2 3 B 2of5 100 = 6");
    check(&[a, b], "");
    check(&[a, "2 3 B 3of5 100 = 6"], "overlapping holds");
    check(&[a, b, "4 5 C share 100 = 7"], "overlapping holds");
    check(&[a, "2 3 B share2 100 = 6"], "overlapping holds");
}

#[test]
fn leases_that_end_with_their_connection() {
    let (a, b) = ("0 1 A binding 100 = 5", "50 51 B acquire 10 = 6");
    // A's connection may have closed before B's grant, unless a later reply proves that it was open.
    check(&[a, b], "");
    check(&[a, b, "60 61 A nest 100 = lost", "61 61 A close = lost"], "");
    check(&[a, b, "55 56 A renew 100 = 5", "61 61 A close = lost"], "overlapping holds");
}

#[test]
fn tokens_that_do_not_increase() {
    check(&["0 1 A acquire 5 = 5", "50 51 B acquire 5 = 5"], "does not increase");
    check(&["0 1 A acquire 5 = 5", "50 51 B acquire 5 = 4"], "does not increase");
}

#[test]
fn replies_that_contradict_the_lease() {
    let a = "0 1 A acquire 100 = 5";
    check(&[a, "90 130 A renew 100 = 5"], "");
    check(&[a, "130 131 A renew 100 = 5"], "expired lease was extended");
    check(&[a, "130 131 A release = 0"], "expired lease was released");
    check(&[a, "130 131 A renew 100 = null"], "");
    check(&[a, "50 51 A renew 100 = null"], "valid lease was lost");
    check(&[a, "50 51 C renew 100 = 6"], "non-holder has renewed");
    check(&[a, "50 51 C release = 0"], "non-holder has released");
}

#[test]
fn guarded_commands_that_run_without_the_lock_or_are_refused_with_it() {
    let a = "0 1 A acquire 100 = 5";
    check(&[a, "90 130 A guard = 1"], "");
    check(&[a, "130 131 A guard = 1"], "ran without the lock");
    check(&[a, "50 51 C guard = 1"], "ran without the lock");
    check(&[a, "130 131 A guard = NOTHELD"], "");
    check(&[a, "50 51 A guard = NOTHELD"], "valid lease was lost");
}

#[test]
fn refusals_while_free_and_missed_hand_offs() {
    let a = "0 1 A acquire 100 = 5";
    check(&[a, "100 101 B acquire 100 = null"], "");
    check(&[a, "130 131 B acquire 100 = null"], "refused while the lock was free");
    check(&[a, "50 4000 B acquire 100 3950 = null"], "");
    check(&[a, "50 6000 B acquire 100 5950 = null"], "no hand-off");
}

#[test]
fn fifo_violations() {
    let (a, b) = ("0 1 A acquire 100 = 5", "10 200 B acquire 100 500 = 7");
    check(&[a, b, "20 21 W waiters = B", "30 400 C acquire 100 500 = 8"], "");
    check(&[a, b, "20 21 W waiters = B", "30 100 C acquire 10 500 = 6"], "overtaken");
    // C sent its request before B was seen in the queue, so C may have been first.
    check(&[a, b, "20 21 W waiters = B", "15 100 C acquire 10 500 = 6"], "");
    check(
        &[a, "10 510 B acquire 100 500 = null", "20 21 W waiters = B", "30 101 C acquire 100 = 6"],
        "overtaken",
    );
}

#[test]
fn a_waiter_loses_its_place_only_if_the_slot_moves_during_its_wait() {
    let lines = [
        "0 1 A acquire 100 = 5",
        "10 510 B acquire 100 500 = null",
        "20 21 W waiters = B",
        "450 451 C acquire 100 = 6",
    ];
    for (begins, over, is_overtaken) in [(2, 5, true), (2, 600, false), (400, 440, false), (520, 600, true)] {
        let notes = [(begins, "MoveSlot: begins"), (over, "MoveSlot: over")];
        let faults = notes.map(|(at, note)| (Duration::from_millis(at), note.to_owned())).into();
        let history = History { events: lines.map(event).into(), faults, ..History::default() };
        let found = judge(&history, Promises { one_counter: false, ..Promises::ALL });
        assert_eq!(!found.is_empty(), is_overtaken, "{begins} to {over}: {found:?}");
    }
}

#[test]
fn wrong_info_replies() {
    let a = "0 1 A acquire 100 = 5";
    check(&[a, "50 51 W info = A"], "");
    check(&[a, "50 51 W info = null"], "omits a holder");
    check(&[a, "130 131 W info = A"], "stale holder");
    check(&[a, "130 131 W info = null"], "");
}

#[test]
fn unexplained_failures() {
    check(&["0 1 A acquire 100 = ERR no"], "an error");
    check(&["0 1 A acquire 100 = OOM no"], "");
    check(&["0 9000 A acquire 100 = silence"], "no answer");
    check(&["0 1 A release = 5"], "invalid reply");
}

#[test]
fn a_lease_may_grow_by_the_delay_of_a_transfer_and_no_more() {
    let promises = Promises { transfer_delay: Duration::from_millis(300), ..Promises::ALL };
    let grant = "0 1 a acquire 100 = 7";
    let late = [grant, "350 351 a release = 0"];
    let later = [grant, "450 451 a release = 0"];

    check(&late, "expired lease was released");
    check_with(promises, &late, "");
    check_with(promises, &later, "expired lease was released");
}

#[test]
fn a_crash_may_lose_a_long_lease_only_in_its_first_moment() {
    let millis = Duration::from_millis;
    let promises = Promises {
        is_durable: false,
        quarantine_time: millis(100),
        write_delay: Some(millis(20)),
        ..Promises::ALL
    };

    let overlaps = |fault: &str, crash: u64, rival: &str| {
        let events = ["0 1 A acquire 300 = 5", rival].map(event).into();
        let faults =
            vec![(millis(crash), format!("{fault}: begins")), (millis(crash + 5), format!("{fault}: over"))];

        judge(&History { events, faults, ..History::default() }, promises).len()
    };

    assert_eq!(overlaps("KillPrimary", 10, "150 151 B acquire 10 = 6"), 0);
    assert_eq!(overlaps("KillPrimary", 10, "50 51 B acquire 10 = 6"), 1, "in the quarantine");
    assert_eq!(overlaps("KillPrimary", 30, "150 151 B acquire 10 = 6"), 1, "the file has the lease");
    assert_eq!(overlaps("RestartPrimary", 10, "150 151 B acquire 10 = 6"), 1, "a clean stop loses nothing");
}

/// Checks a history with one fault, which takes 5 ms, at a server whose lease file has each change after 100 ms.
#[track_caller]
fn check_recovery(fault: &str, at: u64, lines: &[&str], expected: &str) {
    let millis = Duration::from_millis;
    let promises = Promises {
        is_durable: false,
        write_delay: Some(millis(100)),
        recovers_leases: true,
        ..Promises::ALL
    };

    let events = lines.iter().map(|line| event(line)).collect();
    let faults = vec![(millis(at), format!("{fault}: begins")), (millis(at + 5), format!("{fault}: over"))];

    check_history(&History { events, faults, ..History::default() }, promises, expected);
}

#[test]
fn a_lease_that_was_renewed_after_its_first_second_must_outlast_a_crash() {
    let check = |at, lines: &[&str], expected| check_recovery("KillPrimary", at, lines, expected);
    let (grant, renewal) = ("0 1 A acquire 3000 = 1", "1100 1101 A renew 3000 = 1");
    let denial = "2000 2001 A renew 3000 = null";

    check(1500, &[grant, renewal, "2000 2001 A renew 3000 = 1"], "");
    check(1500, &[grant, renewal, denial], "has not outlasted a crash");
    check(1500, &[grant, renewal, "2000 2001 A release = null"], "has not outlasted a crash");
    check(1500, &[grant, renewal, "1490 1491 A renew 3000 = 1", denial], "has not outlasted a crash");

    // The file need not have the lease.
    check(1500, &[grant, denial], "");
    check(1500, &[grant, "900 901 A renew 3000 = 1", denial], "");
    check(1150, &[grant, renewal, denial], "");

    // The lease may have ended.
    check(1500, &[grant, renewal, "4200 4201 A renew 3000 = null"], "");
    check(1500, &[grant, renewal, "1490 1491 A renew 20 = lost", denial], "");
    check(1500, &[grant, renewal, "1490 1491 A release = lost", denial], "");
    check(1500, &["0 1 A binding 3000 = 1", renewal, denial], "");
}

#[test]
fn an_ended_lease_returns_only_if_a_crash_follows_its_end_at_once() {
    let check = |at, lines: &[&str], expected| check_recovery("KillPrimary", at, lines, expected);
    let (grant, release, shown) = ("0 1 A acquire 3000 = 1", "200 201 A release = 0", "900 901 W info = A");

    check(500, &[grant, release, "900 901 W info = null"], "");
    check(500, &[grant, release, shown], "an ended lease has returned");
    check(500, &[grant, "200 201 A renew 20 = 1", shown], "an ended lease has returned");
    check(50, &[grant, release, shown], "an ended lease has returned");
    check_recovery("RestartPrimary", 250, &[grant, release, shown], "an ended lease has returned");

    check(250, &[grant, release, shown], "");
    check(250, &[grant, "200 201 A renew 20 = 1", shown], "");
    check(500, &[grant, shown], "");
    check(500, &[grant, "200 201 A release = lost", shown], "");
}

#[test]
fn a_long_lease_is_safe_unless_it_is_lost_and_then_for_the_time_of_a_quarantine() {
    let promises = Promises {
        is_durable: false,
        one_primary: false,
        quarantine_time: Duration::from_millis(100),
        ..Promises::ALL
    };
    let check = |lines: &[&str], expected| check_with(promises, lines, expected);
    let (grant, renewal) = ("0 1 A acquire 300 = 5", "200 201 A renew 300 = 5");

    // The receipts show whether B's server has A's grant.
    check(&[grant, "148 149 B receipts = A 0", "150 151 B acquire 10 = 6"], "overlapping holds");
    check(&[grant, "148 149 B receipts = C 0", "150 151 B acquire 10 = 6"], "");
    check(&[grant, "48 49 B receipts = C 0", "50 51 B acquire 10 = 6"], "overlapping holds");

    // The same for a renewal, whose receipt is in microseconds.
    check(
        &[grant, renewal, "348 349 B receipts = A 200000", "350 351 B acquire 10 = 6"],
        "overlapping holds",
    );
    check(&[grant, renewal, "348 349 B receipts = A 0", "350 351 B acquire 10 = 6"], "");
    check(&[grant, renewal, "288 289 B receipts = C 0", "290 291 B acquire 10 = 6"], "overlapping holds");

    // A short lease has no exception, not even after its deadline.
    let late = ["0 1 A acquire 100 = 5", "150 151 B acquire 10 = 6", "200 201 A renew 100 = 5"];
    check(&late, "overlapping holds");
}

#[test]
fn a_nested_hold_may_be_missing_only_where_servers_forget() {
    let lines = ["0 1 A acquire 100 = 5", "50 51 A nest 100 = ERR HOLD does not fit"];

    check(&lines, "an error");
    check_with(Promises { is_durable: false, ..Promises::ALL }, &lines, "");
}

#[test]
fn a_promoted_replica_may_renew_a_lease_whose_end_it_lacks() {
    let promises = Promises { is_durable: false, transfer_delay: Duration::from_secs(1), ..Promises::ALL };
    let is_broken = |lines: [&str; 4], promoted_at| {
        let faults = vec![(Duration::from_millis(promoted_at), "Promote: over".to_owned())];
        !judge(&History { events: lines.map(event).into(), faults, ..History::default() }, promises)
            .is_empty()
    };
    let (a, b, late) = ("0 1 A acquire 500 = 5", "50 51 B acquire 100 = 6", "80 81 A renew 100 = 5");
    let (shortened, running) = ("10 11 A renew 20 = 5", "10 11 A renew 500 = 5");

    assert!(!is_broken([a, shortened, b, late], 60));
    assert!(is_broken([a, shortened, b, late], 5));
    assert!(is_broken([a, running, b, late], 60));
}

#[test]
fn a_server_must_answer_unless_it_is_still_stopped() {
    for (resumed_at, is_broken) in [(4_000, true), (13_000, false)] {
        let notes = [(0, "SIGSTOP: begins"), (resumed_at, "SIGSTOP: over")];
        let faults = notes.map(|(at, note)| (Duration::from_millis(at), note.to_owned())).into();
        let history =
            History { events: vec![event("5 12005 A acquire 100 = silence")], faults, ..History::default() };

        assert_eq!(!judge(&history, Promises::ALL).is_empty(), is_broken, "resumed at {resumed_at}");
    }
}
