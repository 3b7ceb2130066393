"""Sends a release, and keeps its repeats from ending a later lease of the same owner.

Suppose that a program locks with `token="worker-1"`, its release fails in an outage, and it locks again with that
token. LOCK.RELEASE names only the key and the owner, so a repeat of the first release would free the second lock.
But the repeats can't just stop: the second request may be waiting for the first lease to end. It may also be for
another server, database or key prefix, which the settings of two clients don't reliably show. So the server decides:

1. Before a repeat, `Release._applies` asks for the owner's fencing token. Each lease has another one.
2. A command may hang in the client after that. So a new grant for the same owner and key name stops the commands that
   are not sent yet (`note_grant`). If that grant was for another server, the next repeat gets through.

A release that is already in the network can't be stopped.
"""

import weakref
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from .._clock import STALL
from .._connecting.client_library import CommandName, NotSent, is_overwritten
from .._connecting.link import Call, time_left
from .._connecting.replies import confirms
from .._connecting.retries import Retries
from .._connecting.runtime_interface import Address, Command
from .._connecting.server_state import Server
from .lease import Lease, Sender

# For so many seconds, the release of a signal handler waits for a client that the handler may have interrupted.
INTERRUPTED_CLIENT_TIME = 0.5


class Release:
    """All attempts to release one lease: those of the caller, and then those of the background."""

    # Whether the first attempt is over. The rules above apply from then on.
    is_repeat = False

    def __init__(self, lease: Lease):
        self.lease = lease
        # The fencing tokens that this process has got for the same owner and key name since the release began.
        self.later_fences: set[int] = set()
        _unfinished.add(weakref.ref(self, _unfinished.discard))

    async def send_with_retries(self, server: Server, command: Command, keys: Sequence[Any], began: float) -> bool:
        """For the caller: sends a command that releases these keys, and returns whether they were held."""
        lease = self.lease
        link = lease.link
        # The client may try to connect for minutes, or wait for a reply for ever.
        limit = link.attempt_limit or STALL
        retries = None

        if not self.is_repeat and link.is_client_interrupted():
            if (held := await self._send_from_handler(server, command, limit, began)) is not None:
                return held
            limit = time_left(limit, began)

        while True:
            name = self._new_name(command[0])
            try:
                if self.is_repeat and not await self._applies(keys, partial(link.ask, limit=limit)):
                    return False

                reply = await link.send(server.gate, (name, *command[1:]), limit)
                return confirms(link, name, reply, lease.fence)
            except NotSent:
                lease.may_be_released |= name.sent > 0
                if not self.is_repeat:
                    # The next attempt replaces the client's own resend, so it also happens with `retry_for=0`.
                    limit = time_left(limit, began)
                    continue

                unanswered = link.errors.ConnectionError("The release got no reply")
                retries = retries or Retries(link, Call.HOLDER, began)
                if not retries.allow(unanswered):
                    raise unanswered from None
            except Exception as error:
                if is_overwritten(error):
                    return False

                if lease.has_custom_owner:
                    # The client may still be connecting in another thread, and would send without a new check.
                    name.cancel()

                lease.may_be_released |= link.may_have_run(name, error)
                retries = retries or Retries(link, Call.HOLDER, began)
                if not retries.allow(error):
                    raise
            finally:
                self.is_repeat = True
                lease.may_be_released |= name.sent > 1

            limit = await retries.pause(limit) or limit
            server = link.server()

    async def _send_from_handler(self, server: Server, command: Command, limit: float, began: float) -> bool | None:
        """Returns whether the lock was held, or None if further attempts have to show that.

        A signal handler may have interrupted its thread inside a mutex of the client. The worker thread that sends the
        release would then wait for the handler, and the handler for it. A private connection needs no such mutex.
        """
        lease = self.lease
        link = lease.link
        name = self._new_name(command[0])

        try:
            reply = await link.send(server.gate, (name, *command[1:]), min(INTERRUPTED_CLIENT_TIME, limit / 2))
            lease.may_be_released |= name.sent > 1
            return confirms(link, name, reply, lease.fence)
        except (NotSent, link.errors.ResponseError, *link.trouble) as error:
            name.cancel()
            lease.may_be_released |= link.may_have_run(name, error)
            if not isinstance(error, link.errors.TimeoutError):
                return None
        finally:
            self.is_repeat = True

        with suppress(NotSent, link.errors.ResponseError, *link.trouble):
            held = await link.within(time_left(limit, began) / 2, self._send_privately(server, command))
            # A private connection may lack the client's key prefix or database.
            return held if held or not link.may_redirect() else None
        return None

    async def _send_privately(self, server: Server, command: Command) -> bool:
        lease = self.lease
        link = lease.link
        # Asking Sentinel would need the client's mutexes again.
        primary = getattr(link.pool, "master_address", None)
        connection = await link.connect(server.database, address=primary and Address(*primary))
        send = partial(connection.call, limit=STALL)

        try:
            name = self._new_name(command[0])
            if not await lease.is_reached_by(connection) or not await self._applies(link.keys, send):
                return False

            try:
                return await lease.ask((name, *command[1:]), send)
            except link.trouble:
                lease.may_be_released = True
                raise
        finally:
            await connection.close()

    async def send_for_each_key(self, send: Sender) -> bool:
        """Makes one attempt, and returns whether each key was held. Raises `NotSent` if a command was stopped."""

        async def send_if_it_applies(command: Command) -> Any:
            verb, key, *arguments = command
            name = self._new_name(verb)
            return await send((name, key, *arguments)) if await self._applies([key], send) else None

        return all([await self.lease.ask(command, send_if_it_applies) for command in self.lease.clean_up()])

    async def _applies(self, keys: Sequence[Any], send: Sender) -> bool:
        """False if the lease no longer has all these keys. Call `_new_name` first, so that no grant is missed."""
        may_hold_again = self.lease.has_custom_owner or self.later_fences
        if not self.is_repeat or not may_hold_again:
            return True

        try:
            return all([await self._has_key(key, send) for key in keys])
        except self.lease.link.errors.ResponseError:
            # A quarantine, NOREPLICAS or an ACL hides the token, so only this process's own grants can warn us.
            if self.later_fences:
                raise
            return True

    async def _has_key(self, key: Any, send: Sender) -> bool:
        lease = self.lease
        fence: int = await send(("LOCK.FENCE", key, lease.owner, 0))
        if not confirms(lease.link, "LOCK.FENCE", fence, lease.fence):
            return False

        # A lease that was taken over does not know its own token.
        return fence == lease.fence if lease.fence else fence not in self.later_fences

    def _new_name(self, verb: object) -> CommandName:
        """The name for one command of this release. Where sending would be unsafe, the client raises `NotSent`."""
        name = _ReleaseName(verb)
        name.release = self
        name.known_grants = len(self.later_fences)

        # The client's own resends skip the check, and may take seconds to connect. A cluster needs them for redirects.
        if self.lease.has_custom_owner and self.lease.link.pool is not None:
            name.most_sends = 1
        return name


class _ReleaseName(CommandName):
    """Stops a repeat if the owner has got another grant since this command was made."""

    release: Release
    known_grants: int

    def encode(self, encoding: str = "utf-8", errors: str = "strict") -> bytes:
        has_new_grant = len(self.release.later_fences) > self.known_grants
        if has_new_grant and (self.sent or self.release.is_repeat):
            raise NotSent
        return super().encode(encoding, errors)


def note_grant(lease: Lease) -> None:
    """Tells the unfinished releases of a custom owner about its new lease.

    Call it before the renewal that confirms the grant. That renewal then shows whether a release was quicker.
    """
    for reference in _unfinished.copy():
        release = reference()
        if release is None or release.lease.owner != lease.owner:
            continue

        if release.lease.link.encoded_keys() & lease.link.encoded_keys():
            release.later_fences.add(lease.fence)


# The releases of all threads and event loops. Each lasts while a caller, a scheduler or a command refers to it.
# Unlike a WeakSet, this can be copied while another thread adds to it.
_unfinished: set[weakref.ref[Release]] = set()
