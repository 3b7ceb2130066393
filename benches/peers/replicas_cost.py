"""What the setting `replicas` costs the primary for other applications' commands, while locks are taken.

The module inspects every command while a grant waits for the replicas. So the cost depends on how often that is the
case, and all requests are sent at fixed rates. The rival is a lock made of SET NX and WAIT, without the module.
"""

import os
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import commands
from commands import KEY, Command, at_key
from cores import SERVER_CORES
from figures import Table
from sampling import in_turns
from server_cost import SET_EX, TIMED_ROUNDS, TURNS, Meter, Round, times

from kit.group import ServerGroup
from kit.paths import MODULE
from kit.polling import ask
from kit.resp import Connection, encode
from kit.waiting import until

OTHER_COMMANDS: dict[str, Command] = {"GET": ("GET", KEY), "SET EX": SET_EX}
PIPELINE_SIZE = 100
PIPELINES_PER_SECOND = 1_000
LOCKS_PER_SECOND = 200
TURN_SECONDS = 0.1
PIPELINES_PER_TURN = round(PIPELINES_PER_SECOND * TURN_SECONDS)
LOCKS_PER_TURN = round(LOCKS_PER_SECOND * TURN_SECONDS)
# The other application has a key for each command of a turn. The keys of the locks are numbered from here on.
OTHER_KEYS = PIPELINES_PER_TURN * PIPELINE_SIZE


class Lock(NamedTuple):
    """The servers of a lock, and the commands that acquire it on a majority of them and release it."""

    module: Path | None
    steps: list[Command]
    settings: tuple[str, ...] = ()


LOCKS = {
    "SET WAIT": Lock(None, [commands.SET_NX, ("WAIT", 1, 0), commands.LUA_RELEASE]),
    "redislock": Lock(
        MODULE,
        [commands.LIBRARY_ACQUIRE, commands.LIBRARY_RELEASE],
        ("replicas", "2", "quarantine-time", str(commands.TTL), "sync-long-leases", "yes"),
    ),
}


class Request(NamedTuple):
    """A pipeline, and when it is sent."""

    seconds_into_turn: float
    is_lock: bool
    payload: bytes
    reply_count: int


class Sender:
    """A connection that reads its replies only before its next request, so that it holds up no other connection."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.replies_due = 0

    def send(self, request: Request) -> None:
        self.read_replies()

        self.connection.socket.sendall(request.payload)
        self.replies_due = request.reply_count

    def read_replies(self) -> None:
        """The replies are checked, so that nothing is cheap because it has failed."""
        replies = [self.connection.read() for _ in range(self.replies_due)]
        self.replies_due = 0

        if None in replies:
            raise RuntimeError("a key is missing, or a free lock was refused")


class Primary(NamedTuple):
    meter: Meter
    application: Sender
    locker: Sender

    def cost(self, requests: list[Request]) -> float:
        """Its processor time for the turn, locks included, in microseconds for each command of the application."""
        before = self.meter.microseconds()
        start = time.monotonic()

        for request in requests:
            time.sleep(max(0, start + request.seconds_into_turn - time.monotonic()))
            sender = self.locker if request.is_lock else self.application
            sender.send(request)

        self.application.read_replies()
        self.locker.read_replies()

        return (self.meter.microseconds() - before) / OTHER_KEYS


def replicas_cost() -> Table:
    played: dict[str, list[Round]] = defaultdict(list)

    for _ in range(TIMED_ROUNDS):
        with ExitStack() as stack:
            primaries = {name: stack.enter_context(primary_of(lock)) for name, lock in LOCKS.items()}

            for title, command in OTHER_COMMANDS.items():
                played[title].append(play_round(primaries, command))

    return {title: times(rounds) for title, rounds in played.items()}


@contextmanager
def primary_of(lock: Lock) -> Iterator[Primary]:
    """A primary that has the other application's keys. Its two replicas stay on the cores of this process."""
    with ExitStack() as stack:
        server = ServerGroup(stack, module=lock.module, settings=lock.settings).primary
        os.sched_setaffinity(server.process.pid, SERVER_CORES)

        if lock.module:
            until(lambda: grants(server.port), "the primary grants")
        server.call("SCRIPT", "LOAD", commands.COMPARE_AND_DELETE)

        def connect() -> Connection:
            return stack.enter_context(closing(Connection(server.port)))

        meter = Meter(server, connect(), has_module=lock.module is not None)
        primary = Primary(meter, application=Sender(connect()), locker=Sender(connect()))
        primary.cost(requests_of_turn(lock, SET_EX))

        yield primary


def grants(port: int) -> bool:
    """A new group has lost nothing, so its first quarantine is ended."""
    ask(port, "LOCK.QUARANTINE", "END")

    return ask(port, "LOCK.ACQUIRE", "ready", "tester", 1) is not None


def play_round(primaries: dict[str, Primary], command: Command) -> Round:
    requests = {name: requests_of_turn(lock, command) for name, lock in LOCKS.items()}

    costs: Round = {name: [] for name in LOCKS}
    for name in in_turns(list(LOCKS), TURNS):
        costs[name].append(primaries[name].cost(requests[name]))

    return costs


def requests_of_turn(lock: Lock, command: Command) -> list[Request]:
    requests = []

    for number in range(PIPELINES_PER_TURN):
        keys = range(number * PIPELINE_SIZE, (number + 1) * PIPELINE_SIZE)
        payload = b"".join(encode(*at_key(command, key)) for key in keys)
        requests.append(Request(number / PIPELINES_PER_SECOND, False, payload, PIPELINE_SIZE))

    for number in range(LOCKS_PER_TURN):
        # In step with the pipelines, a waiting grant would meet one of them either always or never.
        moment = number / LOCKS_PER_SECOND + random.random() / PIPELINES_PER_SECOND
        payload = b"".join(encode(*at_key(step, OTHER_KEYS + number)) for step in lock.steps)
        requests.append(Request(moment, True, payload, len(lock.steps)))

    return sorted(requests)
