"""How a lock is released: the caller waits for a few seconds at most, and the background does the rest."""

from collections.abc import Callable
from typing import Any

from ._clock import STALL, now
from ._keeper import Keeper, report_end
from ._lease import Lease
from ._library import CommandName
from ._runtime import Command
from ._scripts import run_replacement


class Release:
    """One call of `release`."""

    def __init__(self, lease: Lease, keeper: Keeper):
        self._lease = lease
        self._link = lease.link
        self._keeper = keeper
        self._began = now()
        self._deadline = self._began + STALL

    async def run(self, script: Callable[[], Any] | None) -> bool:
        """Releases, and returns whether the lock was held. If that fails, the background goes on with it."""
        lease = self._lease
        link = self._link
        calls = link.server().calls

        try:
            lease.released = True
            calls.add(link.client, self)
            self._keeper.forget(lease)

            if script:
                held = await link.within(STALL, run_replacement(link, script, self._deadline))
            else:
                held = await self._run_commands()
            self._keeper.settle(lease)

            # A release that is sent again, since its reply was lost, is answered as if the lock had been lost.
            if not held and not (lease.unsure and self._began < lease.until):
                lease.lost = True
            return not lease.lost
        except BaseException:
            lease.unsure = True
            self._keeper.owe(lease)
            raise
        finally:
            calls.remove(link.client, self)
            report_end(lease, "it had ended before its release")

    def stop(self) -> None:
        """The client closes. It waits for this release, which ends by itself."""

    async def _run_commands(self) -> bool:
        held = await self._repeat(self._lease.release())

        if not held and len(self._link.keys) > 1:
            # LOCK.MRELEASE releases nothing if another value has replaced one of the locks.
            for command in self._lease.clean_up():
                await self._repeat(command)
        return held

    async def _repeat(self, command: Command) -> bool:
        return await self._link.repeat(lambda: self._send(command), self._deadline)

    async def _send(self, command: Command) -> bool:
        verb, *arguments = command
        name = CommandName(verb)

        try:
            # The client may try to connect for minutes, or wait for a reply for ever.
            return await self._lease.ask((name, *arguments), limit=max(self._deadline - now(), STALL / 10))
        except Exception as error:
            self._lease.unsure |= self._link.may_have_run(name, error)
            raise
        finally:
            self._lease.unsure |= name.sent > 1
