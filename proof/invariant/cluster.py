"""The invariant in a cluster, where the module can't force rule 9's full sync.

Epochs order the primaries instead, as terms do in Raft. So only the first check of each primary matters.
"""

from logic import Formula, Term
from state import (
    CANDIDATE,
    DOUBTFUL,
    DUE,
    EMPTY,
    ENTRY,
    ESTABLISHED,
    MAJORITY,
    NO_ID,
    Entry,
    Ghost,
    Module,
    P,
    Q,
    Redis,
    S,
    X,
    Y,
    Z,
    base_of,
    has,
    has_acked,
    is_member,
    is_new,
    is_new_and_doubtful,
    is_primary,
    is_written,
    now,
)
from z3 import And, Const, Exists, Not, Or

from invariant.basics import basics
from invariant.part import Formulas, Given, Part

# These stay the same throughout a history. Nothing is assumed of them, so the proof holds for each choice.
ANY_ENTRY = Const("any_entry", ENTRY)
ANY_MAJORITY = Const("any_majority", MAJORITY)

# Epochs and times put all entries in one order.
epochs = Part(rests_on=[basics])


def precedes(first: Term, second: Term) -> Formula:
    """The first entry has a lower epoch, or it has the same one and is not later."""
    return Or(
        Entry.epoch[first] < Entry.epoch[second],
        And(Entry.epoch[first] == Entry.epoch[second], Entry.time[first] <= Entry.time[second]),
    )


def is_own(primary: Term, entry: Term) -> Formula:
    """The primary has written the entry since its promotion or start."""
    return And(is_primary(primary), has[Redis.data[primary], entry], Not(has[base_of(primary), entry]))


@epochs.statement
def epochs_lie_between_the_start_and_now() -> Formulas:
    yield And(Redis.epoch[S] >= 0, Redis.epoch[S] < now.value, Entry.epoch[EMPTY] == 0)


@epochs.statement
def a_server_has_seen_nothing_above_its_epoch() -> Formulas:
    yield Entry.epoch[Redis.data[S]] <= Redis.epoch[S]
    yield Given(Redis.snapshot_id[S] != NO_ID).then(Entry.epoch[Redis.snapshot[S]] <= Redis.epoch[S])
    yield Given(has_acked(S, X)).then(Entry.epoch[X] <= Redis.epoch[S])


@epochs.statement
def primaries_have_different_epochs() -> Formulas:
    yield Given(is_primary(P), is_primary(Q), P != Q).then(Redis.epoch[P] != Redis.epoch[Q])


@epochs.statement
def streams_are_ordered_by_epoch() -> Formulas:
    yield Given(has[Y, X]).then(precedes(X, Y), Entry.epoch[Y] < now.value)


@epochs.statement
def a_primary_writes_in_its_epoch() -> Formulas:
    yield Given(is_own(P, X)).then(Entry.epoch[X] == Redis.epoch[P])


@epochs.statement
def a_primary_that_has_written_has_the_last_entry_of_its_epoch() -> Formulas:
    yield Given(is_primary(P), Not(is_new(P)), is_written(X), Entry.epoch[X] == Redis.epoch[P]).then(
        Entry.time[X] <= Entry.time[Redis.data[P]]
    )


@epochs.statement
def a_candidate_has_all_entries_of_its_epoch() -> Formulas:
    yield Given(Module.role[P] == CANDIDATE, is_written(X), Entry.epoch[X] == Redis.epoch[P]).then(is_own(P, X))


@epochs.statement
def a_primary_waits_only_for_its_own_entries() -> Formulas:
    is_its_probe = And(is_primary(P), Module.probe_state[P] != DUE, Module.probe[P] == X)
    yield Given(Or(Module.awaits[P, X], is_its_probe)).then(is_own(P, X))


@epochs.statement
def a_candidate_awaits_only_beacons() -> Formulas:
    yield Given(Module.awaits[P, X], Module.role[P] == CANDIDATE).then(Entry.is_beacon[X])


@epochs.statement
def the_probe_of_a_doubtful_primary_is_not_confirmed() -> Formulas:
    yield Given(Module.role[P] == DOUBTFUL, Module.probe_state[P] != DUE).then(Not(Entry.is_confirmed[Module.probe[P]]))


@epochs.statement
def no_primary_awaits_the_probe_of_another() -> Formulas:
    yield Given(is_primary(P), is_primary(Q), Module.probe_state[Q] != DUE, Module.awaits[P, Module.probe[Q]]).then(
        P == Q
    )


# A server that can resume has not fallen behind its acknowledgements in that order, so its vote is true.
votes = Part(rests_on=[basics, epochs])


@votes.statement
def usable_data_is_not_behind_an_ack() -> Formulas:
    yield Given(has_acked(S, X), Or(Module.heard_complete[S], Redis.id[S] != NO_ID)).then(
        Or(precedes(X, Redis.data[S]), is_new_and_doubtful(S))
    )


@votes.statement
def a_snapshot_is_not_behind_an_ack() -> Formulas:
    yield Given(has_acked(S, X), Redis.snapshot_id[S] != NO_ID).then(precedes(X, Redis.snapshot[S]))


@votes.statement
def a_candidate_is_not_behind_the_acks_of_its_proven_replicas() -> Formulas:
    ways_to_join = [
        Redis.id[S] == Redis.id[P],
        Redis.snapshot_id[S] == Redis.id[P],
        And(has_acked(S, Y), Entry.epoch[Y] == Redis.epoch[P]),
    ]
    is_not_behind = Given(has_acked(S, X), Entry.epoch[X] < Redis.epoch[P], Not(Module.marks_unproven[P, S])).then(
        precedes(X, base_of(P))
    )

    for has_joined in ways_to_join:
        yield Given(Module.role[P] == CANDIDATE, has_joined).then(Redis.epoch[P] <= Redis.epoch[S], is_not_behind)


# From its first check on, a primary keeps each preceding entry that can be confirmed.
first_checks = Part(rests_on=[basics, epochs, votes])


def keeps(stream: Term, quarantine: Term) -> Formula:
    """If ANY_ENTRY precedes the stream and ANY_MAJORITY can confirm it, it is in it or older than the quarantine.

    Also, a primary of the stream's epoch or of a later one has had a majority.
    """
    will_never_ack = And(Redis.acked_at[Q, ANY_ENTRY] == 0, Redis.epoch[Q] > Entry.epoch[ANY_ENTRY])
    cannot_be_confirmed = Exists(Q, And(is_member(Q, ANY_MAJORITY), will_never_ack))
    is_kept = Given(is_written(ANY_ENTRY), precedes(ANY_ENTRY, stream)).then(
        Or(has[stream, ANY_ENTRY], Entry.time[ANY_ENTRY] < quarantine, cannot_be_confirmed)
    )

    return And(is_kept, Entry.epoch[stream] <= Ghost.top_epoch.value)


@first_checks.statement
def each_majority_has_a_server_in_the_top_epoch() -> Formulas:
    yield Exists(Q, And(is_member(Q, ANY_MAJORITY), Redis.epoch[Q] >= Ghost.top_epoch.value))


@first_checks.statement
def writes_and_complete_beacons_keep_entries() -> Formulas:
    yield Given(is_written(Y), Y != EMPTY, Or(Entry.says_complete[Y], Not(Entry.is_beacon[Y]))).then(
        keeps(Y, Entry.quarantine[Y])
    )


@first_checks.statement
def only_a_beacon_skips_entries_in_the_order() -> Formulas:
    yield Given(Entry.is_next[Y, Z], Not(Entry.is_beacon[Y])).then(
        Entry.epoch[Y] == Entry.epoch[Z], Given(is_written(X), precedes(X, Y), X != Y).then(precedes(X, Z))
    )


@first_checks.statement
def a_replica_with_a_complete_beacon_keeps_entries() -> Formulas:
    yield Given(Module.heard_complete[S]).then(keeps(Redis.data[S], Module.quarantine[S]))


@first_checks.statement
def a_candidate_keeps_entries_up_to_its_base() -> Formulas:
    yield Given(Module.role[P] == CANDIDATE).then(keeps(base_of(P), Module.quarantine[P]))


@first_checks.statement
def a_candidate_with_a_confirmed_probe_keeps_entries() -> Formulas:
    yield Given(Module.role[P] == CANDIDATE, Module.probe_state[P] != DUE, Entry.is_confirmed[Module.probe[P]]).then(
        keeps(Redis.data[P], Module.quarantine[P])
    )


@first_checks.statement
def an_established_primary_keeps_entries() -> Formulas:
    yield Given(Module.role[P] == ESTABLISHED).then(keeps(Redis.data[P], Module.quarantine[P]))


@first_checks.statement
def voters_have_acknowledged() -> Formulas:
    yield Given(Entry.is_confirmed[Y], is_member(S, Ghost.majority[Y])).then(has_acked(S, Y))


@first_checks.statement
def the_empty_stream_is_never_confirmed() -> Formulas:
    yield And(Not(Module.awaits[P, EMPTY]), Not(Entry.is_confirmed[EMPTY]))


PARTS = [basics, epochs, votes, first_checks]
