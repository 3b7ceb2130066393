"""Looks after leases in the background: renews them, and tells of those that are lost."""

import abc
import math
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from ._lease import Lease, now
from ._link import IDLE, Connection, Connections

# The longest rest while something is held, in seconds: timers stand still while the machine is suspended.
REST = 1.0
# For so many seconds the network may still deliver a request that the client has given up.
STRAY = 60.0
# The longest silence on a connection that a lease is tied to, in seconds: proxies and servers close idle ones.
BEAT = 1.0


class Keeper(abc.ABC):
    """What is due, and when. The fronts add what waits and what runs things: a thread, or an event loop.

    Leases are held weakly: who drops a lock without releasing it ends its renewal.
    """

    def __init__(self) -> None:
        self._held: weakref.WeakSet[Lease] = weakref.WeakSet()
        self._owed: set[Lease] = set()
        self._idle: set[Connections] = set()
        self._mutex = threading.RLock()
        # When `look` is called next.
        self._following = math.inf

    @abc.abstractmethod
    def start(self, work: Coroutine[Any, Any, None]) -> object:
        """Runs something in the background, and returns the thread or task."""

    @abc.abstractmethod
    def call(self, notice: Callable[[], object]) -> None:
        """Calls a function of the user's, from where it holds nobody up."""

    @abc.abstractmethod
    def wake(self, moment: float) -> None:
        """Sees to it that `look` is called at this moment, or earlier."""

    def watch(self, lease: Lease) -> None:
        """Looks after a lease from now on."""
        with self._mutex:
            self._held.add(lease)
        self.wake(lease.look_at)

    def owe(self, lease: Lease, pause: float = 0.0) -> None:
        """Sends a release again until it is answered, or the lease is over."""
        lease.released = True
        lease.look_at = now() + max(pause, lease.pace)
        with self._mutex:
            self._owed.add(lease)
        self.wake(lease.look_at)

    def sweep(self, connections: Connections) -> None:
        """Closes connections when they have been idle for a while."""
        if connections not in self._idle:
            with self._mutex:
                self._idle.add(connections)
                # A Python that shuts down starts no thread, and closes the connections anyway.
                with suppress(RuntimeError):
                    self.wake(connections.idle_since + IDLE)

    def forget(self, lease: Lease) -> None:
        """Leaves a lease alone from now on."""
        with self._mutex:
            self._held.discard(lease)
            self._owed.discard(lease)

    def settle(self, lease: Lease) -> None:
        """Ends the care for a lease whose release was answered.

        A request that the network delivers after that would take the lock for nobody. So the release is sent again for
        a while if there may be one. The pauses double, as they do between the network's own attempts.
        """
        age = now() - lease.gave_up
        if age < STRAY:
            self.owe(lease, age)
        elif lease in self._owed:
            self.forget(lease)

    def lose(self, lease: Lease) -> None:
        """Notes that a lease is over, and tells its holder once. Who released it has lost nothing."""
        with self._mutex:
            held = lease in self._held
            self.forget(lease)
        if lease.tie is not None:
            lease.tie.hang_up()
        if not lease.released:
            lease.lost = True
            if held and lease.on_lost is not None:
                self.call(lease.on_lost)

    def look(self) -> float:
        """Does what is due, and returns when to look again."""
        moment = now()
        following = math.inf
        due: dict[Connections, list[Lease]] = {}
        with self._mutex:
            for lease in [*self._held, *self._owed]:
                until = max(lease.until, lease.gave_up + STRAY) if lease.released else lease.until
                if moment >= until:
                    self.lose(lease)
                    continue
                # A lease with a timeout just ends, and a tied one is renewed over its own connection.
                tended = lease.released or (lease.renews and lease.tie is None)
                # What is due soon goes along, so that many leases make few requests.
                if tended and moment >= lease.look_at - lease.pace:
                    lease.look_at = moment + 5 * lease.pace
                    with suppress(Exception):
                        due.setdefault(lease.link.connections(), []).append(lease)
                following = min(following, until, lease.look_at if tended else until)
            for connections in [*self._idle]:
                if moment >= connections.idle_since + IDLE:
                    self._idle.discard(connections)
                    self.start(connections.clear())
                else:
                    following = min(following, connections.idle_since + IDLE)
        for connections, leases in due.items():
            self.start(self._tend(connections, leases))
        return following

    async def _tend(self, connections: Connections, leases: list[Lease]) -> None:
        """Renews a group of leases, or gives them back, in one go. Silence ends it before their next turn."""
        began = now()
        commands = [lease.upkeep() for lease in leases]
        try:
            replies = await connections.exchange(commands, 5 * min(lease.pace for lease in leases))
        except Exception:
            link = leases[0].link
            if hasattr(link.client, "get_node_from_key"):
                # A replica may have taken over. The client of a cluster finds it when a command of its own fails.
                with suppress(Exception):
                    await link.ask("EXISTS", link.name)
            for lease in leases:
                lease.look_at = now() + 2 * lease.pace
                self.wake(lease.look_at)
            return
        for lease, command, reply in zip(leases, commands, replies, strict=True):
            await self._note(lease, command, reply, began)

    async def _note(self, lease: Lease, command: tuple[object, ...], reply: object, began: float) -> None:
        """Acts on the reply to a renewal or a release."""
        known = reply is not None
        if isinstance(reply, Exception):
            # A slot that moved, a server that is no longer the primary: the client finds its way by itself.
            try:
                known = await lease.link.known(lease.link.ask(*command))
            except Exception:
                return
        if command[0] == "LOCK.RELEASE":
            self.settle(lease)
        elif not lease.released and (not known or lease.is_lost() or not lease.confirm(began, lease.ttl)):
            self.lose(lease)

    async def keep_tie(self, held: "weakref.ref[Lease]", connection: Connection, pace: float) -> None:
        """Keeps the connection busy that a lease is tied to, and loses the lease when the connection ends.

        Others only hang up. If they closed the connection, the client would open it again for the next command.
        """
        try:
            with suppress(Exception):
                while True:
                    with suppress(connection.silence):
                        await connection.read(min(BEAT, 2 * pace))
                    await self._beat(held(), connection)
        finally:
            await connection.close()
        # Once the owner has released the lock, this is no loss. The background may still have to send the release.
        if (lease := held()) is not None and not lease.released:
            self.lose(lease)

    async def _beat(self, lease: Lease | None, connection: Connection) -> None:
        """Sends the renewal if it is due, and PING otherwise. If no reply comes, the end of the lease hangs up."""
        began = now()
        due = lease and lease.renews and not lease.released and began >= lease.look_at - lease.pace
        command = lease.renewal() if lease and due else ("PING",)
        await connection.send(command)
        reply = await connection.reply(None)
        if lease and due:
            await self._note(lease, command, reply, began)
