//! The deadlock search for tasks that take each lock under a new owner.

use super::story::check;

#[test]
fn two_tasks_that_lock_in_opposite_order_are_a_cycle() {
    check(
        "A acquire a 100                        -> #1
         B acquire b 100                        -> #2
         C acquire b 100 wait ever holding A    -> waits
         D acquire a 100 wait ever holding B    -> DEADLOCK D C
         B release b                            -> 0, C: #3",
    );
}

#[test]
fn owners_that_no_request_names_are_no_cycle() {
    check(
        "A acquire a 100                        -> #1
         B acquire b 100                        -> #2
         C acquire b 100 wait ever              -> waits
         D acquire a 100 wait ever holding B    -> waits",
    );
}

#[test]
fn a_task_that_waits_for_its_own_lock_is_a_cycle() {
    check(
        "A acquire a 100                        -> #1
         B acquire a 100 wait ever holding A    -> DEADLOCK B
         @100
         A acquire b 100                        -> #2
         C acquire a 100                        -> #3
         B acquire a 100 wait ever holding A    -> waits",
    );
}

#[test]
fn every_permit_of_a_task_counts() {
    check(
        "A acquire s 100 shared limit 2                         -> #1
         B acquire s 100 shared limit 2                         -> #2
         C acquire s 100 shared limit 2 wait ever holding A,B   -> DEADLOCK C
         C acquire s 100 shared limit 2 wait ever holding A     -> waits",
    );
}

#[test]
fn a_wait_that_has_ended_blocks_its_task_no_more() {
    check(
        "A acquire a 100                        -> #1
         B acquire b 100                        -> #2
         C acquire b 100 wait 10 holding A      -> waits
         @10                                    -> C: null
         D acquire a 100 wait ever holding B    -> waits",
    );
}

#[test]
fn a_cycle_of_tasks_through_another_slot_is_found_afterwards() {
    check(
        "A acquire a 100                        -> #1
         B acquire b 100                        -> #2
         C acquire b 100 wait ever holding A    -> waits
         far b
         D acquire a 100 wait ever holding B    -> waits
         near                                   -> D: DEADLOCK D C",
    );
}

#[test]
fn a_request_that_takes_over_a_position_brings_its_own_task() {
    check(
        "A acquire a 100                        -> #1
         B acquire b 100                        -> #2
         C acquire b 100 wait ever holding A    -> waits
         C acquire b 100 wait ever              -> waits, C: REPLACED
         B acquire a 100 wait ever              -> waits
         C acquire b 100 wait ever holding A    -> waits, C: REPLACED, C: DEADLOCK C B",
    );
}
