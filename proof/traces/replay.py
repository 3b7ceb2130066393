"""Takes the model's steps for each event of the code, and compares the two states.

The code may be more cautious than the model, but never less. The replay changes the model's state only by its steps,
so a fault in this file can cause a false alarm, but can't lead the model to a state that the proof does not cover.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import protocol
from state import (
    ALONE,
    CANDIDATE,
    DOUBTFUL,
    EMPTY,
    ESTABLISHED,
    NO_ID,
    PASSED,
    REPLICA,
    Entry,
    Module,
    Redis,
    X,
    has,
    has_acked,
    is_alone,
    is_primary,
    now,
    start,
)
from variant import Setup, variant

from traces.concrete_logic import MismatchError, forget_state
from traces.concrete_z3 import And
from traces.histories import Event, History

ROLES = {"replica": REPLICA, "doubtful": DOUBTFUL, "candidate": CANDIDATE, "alone": ALONE, "established": ESTABLISHED}

# The step `establish` is counted under this name, too, if it begins a quarantine.
QUARANTINE = "establish with a quarantine"


@dataclass(frozen=True)
class File:
    """An RDB file, in the model's terms."""

    stream: int = EMPTY
    id: int = NO_ID


class Replay:
    """The replay of one history. The model's state is global, so a new replay ends the previous one."""

    def __init__(self, history: History) -> None:
        variant.choose(Setup.PAIR if history.size == 2 else Setup.STANDALONE)
        forget_state()
        start()

        self.steps_taken: Counter[str] = Counter()

        self._servers = range(history.size)
        self._quarantine_time = history.quarantine_time
        self._files = {server: File() for server in self._servers}
        # The replication id under which each entry was written.
        self._ids = {EMPTY: NO_ID}
        # The entries behind each reply of each server. Two equal renewals have the same name.
        self._writes: dict[tuple[int, str], list[int]] = {}
        # The code's time at each value of the model's `now`.
        self._times: dict[int, int] = {}
        # The code's `quarantine_end` on each server, before the current event.
        self._quarantine_ends: dict[int, int] = {}

    def play(self, event: Event) -> None:
        """Raises `MismatchError` if the model does not allow the event, or the state after it."""
        first_step = now.value
        self._take_steps(event)

        for step_number in range(first_step, now.value):
            self._times[step_number] = event.time
        self._quarantine_ends[event.server] = event.quarantine_end

        self._compare_role(event)
        self._compare_trust(event)
        self._compare_quarantine(event)

    # The steps for each event

    def _take(self, step: Callable[..., None], *arguments: int) -> None:
        step(*arguments)
        now.value += 1

        self.steps_taken[step.__name__] += 1

    def _take_steps(self, event: Event) -> None:
        server = event.server

        match event.name:
            case "start":
                self._start(server, **event.details)
            case "save":
                self._save(server)
            case "promote":
                self._take(protocol.promote, server)
            case "follow":
                self._take(protocol.follow, server, event.details["source"])
            case "sync":
                self._sync(server, **event.details)
            case "load":
                self._take(protocol.load, server)
                self._save(server)
            case "receive":
                self._receive(server, **event.details)
            case "acknowledge":
                self._acknowledge(server, **event.details)
            case "write":
                self._write(server, **event.details)
            case "beacon":
                self._send_beacon(server, **event.details)
            case "spare":
                self._spare(event)
            case "round":
                self._confirm_writes(server, **event.details)
                self._advance_sparing(event)
                self._evaluate_probe(event)
            case _:
                raise ValueError(f"unknown event: {event}")

    def _start(self, server: int, source: int, from_dump: bool) -> None:
        if not from_dump:
            self._files[server] = File()

        file = self._files[server]
        self._take(protocol.restart, server, source, file.stream, file.id)

    def _save(self, server: int) -> None:
        stream = Redis.data[server]

        # The model's files need an id that has their data. A server that has forgotten its own gets the writer's.
        file_id = self._ids[stream] if Redis.id[server] == NO_ID else Redis.id[server]
        self._files[server] = File(stream, file_id)

    def _sync(self, source: int, replica: int, is_partial: bool) -> None:
        if not is_partial:
            self._take(protocol.request_full_sync, replica, source, Redis.data[source])
        elif Redis.id[replica] != Redis.id[source]:
            self._take(protocol.resume, replica, source)
        else:
            # A partial resync by the current id is no step, but it has the requirements of every connection.
            protocol.connect(replica, source)

    def _receive(self, replica: int, source: int) -> None:
        is_next = And(Entry.is_next[X, Redis.data[replica]], has[Redis.data[source], X])

        self._take(protocol.receive, replica, source, is_next.argmax())

    def _acknowledge(self, replica: int, source: int) -> None:
        # A source that is a replica itself makes no use of acknowledgements.
        if is_primary(source):
            self._take(protocol.acknowledge, replica, source)

    def _write(self, primary: int, held: list[str]) -> None:
        self._take(protocol.write, primary)

        entry = Redis.data[primary]
        self._ids[entry] = Redis.id[primary]

        for reply in held:
            self._writes.setdefault((primary, reply), []).append(entry)

    def _send_beacon(self, primary: int, is_complete: bool) -> None:
        self._take(protocol.send_beacon, primary, is_complete)

        entry = Redis.data[primary]
        self._ids[entry] = Redis.id[primary]

        if is_complete and not Entry.says_complete[entry]:
            raise differs("Entry.says_complete", model=False, code=True)

    def _spare(self, event: Event) -> None:
        # A LOCK.SPARE that is refused or repeated is no step.
        if event.is_sparing and not Module.is_sparing[event.server]:
            self._take(protocol.spare, event.server)

    # The steps for a round. The code reports only its results, so the replay finds the steps that lead to them.

    def _confirm_writes(self, primary: int, confirmed: list[str]) -> None:
        for reply in confirmed:
            entries = self._writes[primary, reply]
            entry = next((entry for entry in entries if Module.awaits[primary, entry]), entries[-1])

            self._take(protocol.confirm, primary, entry, self._majority(self._proven_voters(primary, entry)))

    def _advance_sparing(self, event: Event) -> None:
        primary = event.server

        if Module.is_sparing[primary] and not event.is_sparing:
            self._take(protocol.stop_sparing, primary)

        if event.role == "alone" and Module.role[primary] == ESTABLISHED:
            replica = next(server for server in self._servers if server != primary)
            self._take(protocol.go_alone, primary, replica)

    def _evaluate_probe(self, event: Event) -> None:
        primary = event.server

        counted_again = [server for server in self._marked_by(primary) if server not in event.unproven_replicas]
        has_new_quarantine = event.quarantine_end != self._quarantine_ends[primary]
        has_new_role = ROLES[event.role] != Module.role[primary]

        if Module.probe_state[primary] != PASSED and (counted_again or has_new_quarantine or has_new_role):
            self._pass_probe(primary)

        for replica in counted_again:
            self._take(protocol.count_again, primary, replica)

    def _pass_probe(self, primary: int) -> None:
        """Confirms the probe if the model allows that. So the model begins only the quarantines that it must."""
        probe = Module.probe[primary]
        proven_voters = self._proven_voters(primary, probe)

        if Module.awaits[primary, probe] and (self._is_majority(proven_voters) or is_alone(primary)):
            self._take(protocol.confirm, primary, probe, self._majority(proven_voters))

        self._take(protocol.establish, primary, self._majority(self._voters(probe)))

        if not Entry.is_confirmed[probe]:
            self.steps_taken[QUARANTINE] += 1

    # Majorities

    def _marked_by(self, primary: int) -> list[int]:
        return [server for server in self._servers if Module.marks_unproven[primary, server]]

    def _voters(self, entry: int) -> list[int]:
        return [server for server in self._servers if has_acked(server, entry)]

    def _proven_voters(self, primary: int, entry: int) -> list[int]:
        return [server for server in self._voters(entry) if not Module.marks_unproven[primary, server]]

    def _is_majority(self, servers: list[int]) -> bool:
        return 2 * len(servers) > len(self._servers)

    def _majority(self, voters: list[int]) -> int:
        """Always a true majority, as the proof assumes: the voters, or all servers if the voters are too few."""
        members = voters if self._is_majority(voters) else self._servers

        return sum(1 << server for server in members)

    # Comparing the states

    def _compare_role(self, event: Event) -> None:
        role = Module.role[event.server]

        if role != ROLES[event.role]:
            name = next(name for name in ROLES if ROLES[name] == role)
            raise differs("Module.role", model=name, code=event.role)

    def _compare_trust(self, event: Event) -> None:
        """The code trusts no beacon and no server that the model distrusts."""
        server = event.server

        if event.heard_complete and not Module.heard_complete[server]:
            raise differs("Module.heard_complete", model=False, code=True)

        # The proof for a pair makes no use of this variable.
        if Module.is_unproven[server] and not event.is_unproven and not variant.is_pair:
            raise differs("Module.is_unproven", model=True, code=False)

        if not set(self._marked_by(server)) <= set(event.unproven_replicas):
            raise differs("Module.marks_unproven", model=self._marked_by(server), code=event.unproven_replicas)

    def _compare_quarantine(self, event: Event) -> None:
        """While the model's quarantine lasts, the code has one that ends no earlier."""
        began = Module.quarantine[event.server]
        if began == 0:
            return

        end = self._times[began] + self._quarantine_time

        if event.time < end and event.quarantine_end < end:
            raise differs("the end of Module.quarantine", model=end, code=event.quarantine_end)


def differs(variable: str, *, model: object, code: object) -> MismatchError:
    return MismatchError(f"{variable} is {model} in the model, but {code} in the code")
