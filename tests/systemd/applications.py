"""The users of a group during an event: another application that writes all the time, and the holder of a lock."""

import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle

from group import SENTINEL, SERVER, Group, ask, connect, eventually, info
from hosts import TIMEOUT, Host

from kit.resp import Connection, ServerError
from kit.writes import Writer

TTL = 3_600_000


class Application:
    """Adds numbers to a set. As client libraries do, it asks a Sentinel for the primary only after an error."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._key = uuid.uuid4().hex
        self._sentinels = cycle(group.hosts)
        self._host = group.primary()
        self._connection: Connection | None = None

        self.writer = Writer(self._write)
        self.last_primary = self._host
        """The host that has acknowledged the latest write."""

    def _find_primary(self) -> Host:
        sentinel = next(self._sentinels)
        question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", sentinel.group_name]
        address, _ = ask(sentinel, *question, port=SENTINEL, timeout=1)

        return next(host for host in self._group.hosts if host.address == address)

    def _write(self, number: int) -> object:
        if self._connection is None:
            self._host = self._find_primary()
            self._connection = connect(self._host.address, SERVER, timeout=30)

        try:
            reply = self._connection.call("SADD", self._key, number)
        except OSError, ServerError:
            self._connection.close()
            self._connection = None
            raise

        self.last_primary = self._host
        return reply

    def _read(self) -> list[str]:
        return list(eventually("the primary has the set", lambda: ask(self._group.primary(), "SMEMBERS", self._key)))

    def wait_for_write(self) -> None:
        self.writer.goes_on(TIMEOUT)

    def lost(self, since: float = 0) -> list[int]:
        """The writes that the primary lacks, of those that were acknowledged after this monotonic time."""
        self.wait_for_write()

        lost = self.writer.lost(self._read)
        counted = [number for number in lost if self.writer.acknowledged[number] > since]

        print(f"lost {len(lost)} of {len(self.writer.acknowledged)} writes, of which {len(counted)} count")
        return counted


@contextmanager
def writing(group: Group) -> Iterator[Application]:
    application = Application(group)

    with application.writer:
        application.wait_for_write()
        yield application


@contextmanager
def keeping_a_lock(group: Group) -> Iterator[None]:
    """Fails unless the group becomes complete after the block, and still has a lock from before it."""
    key = uuid.uuid4().hex
    request = ["LOCK.REENTER", key, "anna", TTL, "HOLD", 1]
    _, token = eventually("the lock is granted", lambda: ask(group.primary(), *request))

    yield

    group.wait_until_complete()
    renewal = ["LOCK.RENEW", key, "anna", TTL, "RECLAIM", token]
    assert eventually("the renewal gets a reply", lambda: [ask(group.primary(), *renewal)]) == [token]


@contextmanager
def costing_nothing(group: Group, event: str) -> Iterator[None]:
    """Fails if the block loses a write or a lock, or leaves the group in a quarantine."""
    with writing(group) as application:
        with keeping_a_lock(group):
            began = time.monotonic()
            yield
            print(f"{event} took {time.monotonic() - began:.0f} s")

        assert info(group.primary())["lock_quarantine"] == "0", event
        assert application.lost() == [], event
