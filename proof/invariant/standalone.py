"""The invariant outside of a cluster. Its parts follow lemmas 2 to 4 of docs/safety.md."""

from logic import Formula, Term
from state import (
    DOUBTFUL,
    NO_ID,
    Branch,
    Entry,
    Ghost,
    Module,
    P,
    Q,
    Redis,
    S,
    X,
    Y,
    has,
    has_acked,
    has_trace,
    is_member,
    is_new_and_doubtful,
    is_primary,
    is_written,
    overtakes,
    will_have_trace,
)
from z3 import And, If, Not, Or

from invariant.basics import basics
from invariant.part import Formulas, Given, Part

# A check settles all earlier entries, and a complete beacon passes that on.
lemma_2 = Part(rests_on=[basics])


def settles(stream: Term, quarantine: Term, until: Term) -> Formula:
    """Each entry before `until` is in the stream, is older than the quarantine, or will never be confirmed."""
    return Given(is_written(X), Entry.time[X] < until).then(
        Or(has[stream, X], Entry.time[X] < quarantine, Ghost.is_overtaken[X])
    )


@lemma_2.statement
def a_confirmed_entry_settles_all_before_it() -> Formulas:
    yield Given(Entry.is_confirmed[Y]).then(settles(Y, Entry.quarantine[Y], Entry.time[Y]))


@lemma_2.statement
def a_primary_settles_all_before_its_check() -> Formulas:
    yield Given(is_primary(P)).then(settles(Redis.data[P], Module.quarantine[P], Ghost.checked[P]))


@lemma_2.statement
def a_complete_beacon_settles_all_before_the_last_probe() -> Formulas:
    yield Given(Entry.says_complete[Y]).then(settles(Y, Entry.quarantine[Y], Ghost.last_probe[Y]))


@lemma_2.statement
def a_replica_inherits_what_its_beacon_settles() -> Formulas:
    yield Given(Module.heard_complete[S]).then(
        settles(Redis.data[S], Module.quarantine[S], Ghost.last_probe[Redis.data[S]])
    )


# A server that has lost or erased an entry gets a later probe before any complete beacon. Rule 9 exists for this.
traces = Part(rests_on=[basics])


def copies() -> list[tuple[Term, Term]]:
    """The stream and id that S has now, and those that it will have if it loads its snapshot."""
    return [(Redis.data[S], Redis.id[S]), (Redis.snapshot[S], Redis.snapshot_id[S])]


def is_lost(stream: Term, stream_id: Term) -> Formula:
    """S follows P and owes X, but could resume from this copy, which has no trace of X."""
    return And(Ghost.owes[S, X], Redis.follows[S, P], stream_id != NO_ID, Not(has_trace(stream, X)))


def reachable_branches(stream_id: Term) -> list[tuple[Term, Formula]]:
    """The branches on which a replica of P can continue, each with its condition."""
    return [(stream_id, True), (Redis.id[P], Redis.previous_id[P] == stream_id)]


@traces.statement
def a_replica_with_a_complete_beacon_has_a_trace() -> Formulas:
    yield Given(Ghost.owes[S, X], Module.heard_complete[S]).then(has_trace(Redis.data[S], X))


@traces.statement
def a_server_that_may_resume_has_a_trace() -> Formulas:
    yield Given(Ghost.owes[S, X], Not(Module.is_unproven[S]), Redis.id[S] != NO_ID).then(
        Or(has_trace(Redis.data[S], X), is_new_and_doubtful(S))
    )


@traces.statement
def no_replica_of_a_new_doubtful_primary_has_a_complete_beacon() -> Formulas:
    yield Given(is_new_and_doubtful(P), Redis.follows[S, P], Redis.id[S] == Redis.id[P]).then(
        Not(Module.heard_complete[S])
    )


@traces.statement
def the_source_owes_what_it_has_erased() -> Formulas:
    for stream, stream_id in copies():
        yield Given(is_lost(stream, stream_id)).then(If(is_primary(P), will_have_trace(P, X), Ghost.owes[P, X]))


@traces.statement
def each_complete_beacon_after_a_loss_has_a_trace() -> Formulas:
    for stream, stream_id in copies():
        for branch, is_reachable in reachable_branches(stream_id):
            is_ahead = And(is_reachable, has[Branch.end[branch], Y], Not(has[stream, Y]))
            yield Given(is_lost(stream, stream_id), is_ahead, Entry.says_complete[Y]).then(has_trace(Y, X))


@traces.statement
def each_primary_after_a_loss_will_have_a_trace() -> Formulas:
    for stream, stream_id in copies():
        for branch, is_reachable in reachable_branches(stream_id):
            writes_branch = And(is_primary(Q), Redis.id[Q] == branch)
            yield Given(is_lost(stream, stream_id), is_reachable, writes_branch).then(will_have_trace(Q, X))


# A server that has lost an entry is checked before it counts.
lemma_3 = Part(rests_on=[basics, traces])


def accounts_for(primary: Term, server: Term, entry: Term) -> Formula:
    """The primary has the entry, has made a later check, or will make one before this server counts."""
    must_check = Or(Module.marks_unproven[primary, server], Module.role[primary] == DOUBTFUL)
    return Or(
        has[Redis.data[primary], entry],
        Entry.time[entry] < Ghost.checked[primary],
        And(must_check, will_have_trace(primary, entry)),
    )


def acked_in_order(server: Term, first: Term, second: Term) -> Formula:
    """The server has acknowledged both entries, and the first one no later than the second."""
    return And(has_acked(server, first), Redis.acked_at[server, first] <= Redis.acked_at[server, second])


@lemma_3.statement
def a_primary_accounts_for_earlier_acks_of_its_voters() -> Formulas:
    yield Given(Module.awaits[P, Y], acked_in_order(S, X, Y)).then(accounts_for(P, S, X))


@lemma_3.statement
def a_primary_accounts_for_servers_on_its_branch() -> Formulas:
    can_vote = And(Redis.id[S] == Redis.id[P], Or(Redis.follows[S, P], Not(Module.is_unproven[S])))
    yield Given(has_acked(S, X), is_primary(P), can_vote).then(accounts_for(P, S, X))


@lemma_3.statement
def a_primary_accounts_for_servers_that_get_its_snapshot() -> Formulas:
    yield Given(has_acked(S, X), is_primary(P), Redis.snapshot_id[S] == Redis.id[P]).then(accounts_for(P, S, X))


@lemma_3.statement
def a_primary_accounts_for_the_losses_of_its_replicas() -> Formulas:
    for stream, stream_id in copies():
        yield Given(has_acked(S, X), is_lost(stream, stream_id), is_primary(P)).then(accounts_for(P, S, X))


# An entry that a confirmed one has overtaken is never confirmed, since their majorities would share a server.
lemma_4 = Part(rests_on=[basics, lemma_2, lemma_3])


def has_voted(server: Term, entry: Term) -> Formula:
    """The server belongs to the majority that has confirmed the entry."""
    return And(Entry.is_confirmed[entry], is_member(server, Ghost.majority[entry]))


@lemma_4.statement
def voters_have_acknowledged() -> Formulas:
    yield Given(has_voted(S, Y)).then(has_acked(S, Y))


@lemma_4.statement
def a_confirmed_entry_settles_earlier_acks_of_its_voters() -> Formulas:
    yield Given(has_voted(S, Y), acked_in_order(S, X, Y)).then(
        Or(has[Y, X], has[X, Y], Entry.time[X] < Entry.quarantine[Y], Ghost.is_overtaken[X])
    )


@lemma_4.statement
def an_overtaken_entry_has_a_confirmed_overtaker() -> Formulas:
    yield Given(Ghost.is_overtaken[X]).then(Entry.is_confirmed[Ghost.overtaker[X]], overtakes(Ghost.overtaker[X], X))


@lemma_4.statement
def no_voter_of_the_overtaker_had_acknowledged_the_entry() -> Formulas:
    yield Given(has_voted(S, Y), Ghost.is_overtaken[X], Ghost.overtaker[X] == Y).then(Not(acked_in_order(S, X, Y)))


@lemma_4.statement
def an_overtaken_entry_is_never_confirmed() -> Formulas:
    yield Given(Ghost.is_overtaken[X]).then(Not(Entry.is_confirmed[X]))


PARTS = [basics, lemma_2, traces, lemma_3, lemma_4]
