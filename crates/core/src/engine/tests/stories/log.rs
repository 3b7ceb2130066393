//! What operators find in the log.

use super::check;

#[test]
fn expiries_and_what_comes_too_late() {
    check(
        "A acquire k 100 by 7   -> #1
         A acquire l 100        -> #2
         A release l            -> 0
         A release l            -> null
         @100
         log
         @130
         A renew k 100          -> null
         A release k            -> null
         B release k            -> null
         log                    -> k A (7) x1 Release late by 30, k A (7) x1 Renewal late by 30, k A (7) x1 expired after 99
         stats                  -> Stats { grants: 2, refusals: 0, handoffs: 0, releases: 1, expiries: 1, revocations: 0, closures: 0, deadlocks: 0, late_renewals: 1, late_releases: 1, restored: 0 }",
    );
}

#[test]
fn the_same_within_a_minute_is_one_entry() {
    check(
        "A acquire k 100    -> #1
         @200
         A acquire k 100    -> #2
         B acquire l 100    -> #3
         @400
         log                -> k A x1 expired after 99
         @60400
         A acquire k 100    -> #4
         @60600
         log                -> k A x2 expired after 99
         log 1
         C acquire m 1      -> #5
         @60700
         C acquire m 1      -> #6
         log                -> m C x1 expired after 0",
    );
}

#[test]
fn many_waits_do_not_push_the_rest_out() {
    check(
        "log 2
         A acquire l 1                  -> #1
         @10
         A acquire l 5000               -> #2
         A acquire k 5000               -> #3
         B acquire k 100 wait 1000      -> waits
         C acquire k 100 wait 1100      -> waits
         D acquire k 100 wait 1200      -> waits
         @2000                          -> B: null, C: null, D: null
         log                            -> k D x3 waited 1200, granted: false, l A x1 expired after 0",
    );
}

/// More is kept than shown: many leases can expire before the first of their owners comes back.
#[test]
fn a_late_request_is_noticed_though_its_expiry_is_no_longer_shown() {
    check(
        "log 1
         A acquire k 100    -> #1
         B acquire l 100    -> #2
         @200
         C acquire k 100    -> #3
         C acquire l 100    -> #4
         log                -> l B x1 expired after 99
         A renew k 100      -> null
         log                -> k A x1 Renewal late by 100",
    );
}

#[test]
fn a_deadlock_names_both_sides() {
    check(
        "A acquire fork 100                     -> #1
         B acquire knife 100 by 8               -> #2
         B acquire fork 100 wait ever by 8      -> waits
         A acquire knife 100 wait ever by 7     -> DEADLOCK A B
         log                                    -> knife A (7) x1 deadlock (A holds fork wants knife; B holds knife wants fork)",
    );
}

#[test]
fn a_deadlock_behind_waiters_and_over_several_keys() {
    check(
        "A acquire a,b 100              -> #1
         B acquire c 100                -> #2
         C acquire d 100                -> #3
         B acquire x,b 100 wait ever    -> waits
         C acquire c 100 wait ever      -> waits
         A acquire y,d 100 wait ever    -> DEADLOCK A C B
         log                            -> d A x1 deadlock (A holds b wants d; C holds d wants c; B holds c wants b)
         D acquire u 100 shared         -> #4
         E acquire u 100 shared         -> #5
         D reenter u 100 wait ever      -> waits
         E reenter u 100 wait ever      -> DEADLOCK E D
         log                            -> u E x1 deadlock (E holds u wants u; D holds u wants u), d A x1 deadlock (A holds b wants d; C holds d wants c; B holds c wants b)",
    );
}

#[test]
fn leases_that_somebody_ended() {
    check(
        "A acquire k 100 shared by 7    -> #1
         B acquire k 100 shared         -> #2
         break k B                      -> 1
         del k
         log                            -> k A (7) x1 broken by Deletion, k B x1 broken by Break
         B acquire k 100                -> #3
         del k
         log                            -> k B x1 broken by Deletion, k A (7) x1 broken by Deletion, k B x1 broken by Break
         A acquire l 100                -> #4
         @100!
         del l
         log                            -> l A x1 expired after 99, k B x1 broken by Deletion, k A (7) x1 broken by Deletion, k B x1 broken by Break",
    );
}

#[test]
fn long_waits_with_and_without_a_grant() {
    check(
        "A acquire k 5000                   -> #1
         B acquire k 100 wait 1000 by 7     -> waits
         C acquire k 100 wait ever by 8     -> waits
         D acquire k 100 wait 999           -> waits
         @1500                              -> D: null, B: null
         A release k                        -> 0, C: #2
         log                                -> k C (8) x1 waited 1500, granted: true, k B (7) x1 waited 1000, granted: false",
    );
}

/// Its owner comes back on a new connection, and does not know that somebody else had the lock.
#[test]
fn a_connection_that_closed_under_a_holder() {
    check(
        "A acquire k 5000 session 7     -> #1
         @40
         close 7
         B acquire k 100                -> #2
         @60
         A renew k 100                  -> null
         A release k                    -> null
         log                            -> k A (bound to 7) x1 Release late by 20, k A (bound to 7) x1 Renewal late by 20, k A (bound to 7) x1 closed after 40",
    );
}

#[test]
fn the_connection_behind_a_lease() {
    check(
        "A acquire k 100            -> #1
         A renew k 100 by 7         -> #1
         bound                       -> 0
         A renew k 100 session 8    -> #1
         A renew k 100 by 9         -> #1
         bound                       -> 1
         close 9
         look k                     -> A alone x1 #1 for 100 bound
         @100
         A renew k 100              -> null
         log                        -> k A (bound to 8) x1 Renewal late by 0, k A (bound to 8) x1 expired after 99",
    );
}
