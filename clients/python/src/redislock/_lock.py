"""What a lock does, written once for both fronts."""

import logging
import math
import os
import weakref
from asyncio import CancelledError
from collections.abc import Callable, Coroutine
from typing import Any, Generic, Literal, NoReturn, TypeVar

from ._lease import RENEWED, Lease, now, sure_end
from ._link import Link
from ._local import Hold, Local, Ticket
from ._origin import new_owner
from ._release import release
from ._request import Request
from ._scripts import EXTEND, REACQUIRE, RELEASE

logger = logging.getLogger("redislock")

Key = str | bytes | memoryview
L = TypeVar("L")


class LockLogic:
    """The coroutines behind both locks. Methods call one another as in redis-py, since programs override them."""

    # How this front talks to the server, and what its methods make of a coroutine.
    _link_class: type[Link]
    _deliver: Callable[[Coroutine[Any, Any, Any]], Any]
    release: Callable[..., Any]
    register_scripts: Callable[..., None]

    lua_release: Any = RELEASE
    lua_extend: Any = EXTEND
    lua_reacquire: Any = REACQUIRE

    def __init__(
        self,
        redis: Any,
        name: Key,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
        *,
        shared: bool = False,
        limit: int | None = None,
        session: bool = False,
        on_lost: Callable[[], object] | None = None,
    ):
        self._link = self._link_class(redis, name)
        # valkey-py's Lock has the second name.
        self.redis = self.valkey = redis
        self.name: Any = name
        self.timeout = timeout
        self.sleep = sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.thread_local = bool(thread_local)
        self.raise_on_release_error = raise_on_release_error
        self.session = session
        self.on_lost = on_lost
        self.local: Any = Local(self.thread_local)
        self._mode: tuple[object, ...] = ("SHARED",) if shared or limit is not None else ()
        if limit is not None:
            self._mode += ("LIMIT", limit)
        self.register_scripts()

    @property
    def fence(self) -> int:
        """The fencing token of this acquisition: higher than that of every grant before it.

        >>> with client.lock("orders:42", timeout=10) as lock:
        ...     lock.fence > 0
        True
        """
        return self._lease().fence

    @property
    def lost(self) -> bool:
        """Whether the lock ended, or may have ended, before it was released.

        This machine's clock decides, so it is right although the server can't be reached, and after the process was
        stopped. It turns true a little before the server can give the lock to somebody else, and stays true.

        >>> with client.lock("orders:42", timeout=10) as lock:
        ...     lock.lost
        False
        """
        return self._lease().is_lost()

    def do_acquire(self, token: str | bytes) -> Any:
        """Tries once to take the lock for this owner, and returns whether that worked. `local.token` is not set."""
        return self._deliver(self._request(token, -math.inf, 0, sets_token=False))

    def do_release(self, expected_token: str | bytes) -> Any:
        """Releases what this owner holds, also if another process acquired it. May raise `LockNotOwnedError`."""
        return self._deliver(self._release_owner(expected_token))

    def do_extend(self, additional_time: float, replace_ttl: bool) -> Any:
        """The work of `extend`."""
        ttl = int(additional_time * 1000)
        script = EXTEND.replacement(self, self.local.token, ttl, "1" if replace_ttl else "0")
        return self._deliver(self._renew("extend", ttl, script, adds=not replace_ttl))

    def do_reacquire(self) -> Any:
        """The work of `reacquire`."""
        ttl = int((self.timeout or 0) * 1000)
        script = REACQUIRE.replacement(self, self.local.token, ttl)
        return self._deliver(self._renew("reacquire", ttl, script, adds=False))

    async def _acquire(
        self, sleep: float | None, blocking: bool | None, wait: float | None, token: str | bytes | None
    ) -> bool:
        sleep = self.sleep if sleep is None else sleep
        wait = self.blocking_timeout if wait is None else wait
        if not (self.blocking if blocking is None else blocking):
            wait = 0
        end = math.inf if wait is None else now() + wait
        if getattr(self.do_acquire, "__func__", None) is LockLogic.do_acquire:
            return await self._request(token, end, sleep, sets_token=True)
        # The program's own do_acquire decides each try, so there is no wait in the server's line.
        owner = self._owner(token)
        while not await self._link.result(self.do_acquire(owner)):
            if now() + sleep >= end:
                return False
            await self._link.sleep(sleep)
        self.local.token = owner
        return True

    def _owner(self, token: str | bytes | None) -> bytes:
        return new_owner() if token is None else self._link.encode(token)

    async def _request(self, token: Any, end: float, sleep: float, sets_token: bool) -> bool:
        ttl = math.ceil(round(self.timeout * 1000, 3)) if self.timeout else RENEWED
        if ttl >= 0 >= sure_end(0, ttl):
            self._link.fail(f"The timeout is too short: {self.timeout} s is within the drift allowance, 1 % and 2 ms")
        lease = Lease(self._link, self._owner(token), ttl, renews=not self.timeout, on_lost=self.on_lost)
        request = Request(lease, self._mode, self.session, chosen=token is not None)
        return await request.run(end, sleep, lambda granted: self._keep(granted, sets_token))

    def _keep(self, lease: Lease, sets_token: bool) -> None:
        self.local.keep(Ticket(), Hold(lease.owner if sets_token else None, lease))
        keeper = self._link.keeper
        if lease.renews or lease.on_lost or lease.tie:
            keeper.watch(lease)
        if (tie := lease.tie) is not None:
            # A lock that is dropped ends with its connection.
            keeper.start(keeper.keep_tie(weakref.ref(lease, lambda _: tie.hang_up()), tie, lease.pace))

    async def _release(self) -> None:
        hold = self.local.hold()
        if hold.token is None or hold.is_inherited():
            self._link.fail("Cannot release a lock that's not owned or is already unlocked.")
        # After any other error the token stays, so that the caller can try again.
        try:
            await self._link.result(self.do_release(hold.token))
        except self._link.errors.LockNotOwnedError:
            hold.token = None
            raise
        hold.token = None

    async def _release_owner(self, token: str | bytes) -> None:
        lease = self._lease_of(token)
        if not await release(lease, RELEASE.replacement(self, token)) or lease.lost:
            lease.lost = True
            self._not_owned("release")

    def _enter(self, granted: bool) -> None:
        if not granted:
            self._link.fail("Unable to acquire lock within the time specified")
        self.local.hold().in_block = True

    async def _leave(self, raised: BaseException | None) -> None:
        """The end of a `with` block. In a process that was forked inside of it, the lock is the parent's."""
        own = self.local.own()
        hold = own if own and own.in_block else self.local.hold()
        hold.in_block = False
        if hold.is_inherited():
            return
        lost = hold.lease is not None and (hold.lease.lost or now() >= hold.lease.until)
        try:
            # The block has released its lease already, and another task or thread has acquired since.
            if hold.token is None and self.local.token is not None:
                self._not_owned("release")
            await self._link.result(self.release())
        except self._link.errors.LockError:
            if self.raise_on_release_error:
                raise
            logger.warning("Lock was unlocked or no longer owned when exiting context manager.")
        except Exception as error:
            if not self._link.may_pass(error):
                raise
            hold.token = None
            logger.warning("The release of %r failed, and goes on in the background: %s", self.name, error)
            # A cancellation is how on_lost stops a task.
            if lost and self.raise_on_release_error and isinstance(raised, CancelledError | None):
                self._not_owned("release")

    def _check_timeout(self, action: str) -> None:
        self._required(f"Cannot {action} an unlocked lock")
        if self.timeout is None:
            self._link.fail(f"Cannot {action} a lock with no timeout")

    async def _renew(self, action: str, ttl: int, script: Callable[[], Any] | None, adds: bool) -> Literal[True]:
        """Gives the lease a new length. One that isn't positive changes nothing, as in redis-py."""
        link = self._link
        lease = self._required(f"Cannot {action} an unlocked lock")
        if script and not lease.lost:
            self._expect(lease, ttl)
            if not await link.result(script()):
                link.keeper.lose(lease)
            # Only the server knows what the script has done.
            ttl = await link.ask("PTTL", self.name)
        elif adds:
            ttl += max(0, int((lease.ends - now()) * 1000) if lease.ends else await link.ask("PTTL", self.name))
        began = now()
        self._expect(lease, ttl)
        if lease.lost or not await self._holds(lease, ttl):
            self._not_owned(action)
        if ttl > 0:
            lease.confirm(began, ttl)
        return True

    def _expect(self, lease: Lease, ttl: int) -> None:
        """The server may make the lease as short as `ttl` although its reply is lost."""
        if ttl > 0:
            lease.until = min(lease.until, sure_end(now(), ttl))
            if lease.on_lost or lease.tie:
                self._link.keeper.wake(lease.until)

    async def _holds(self, lease: Lease, ttl: int = 0) -> bool:
        """Whether the server knows this holder, whose lease becomes `ttl` where that is positive."""
        # A fencing token is never lowered, so 0 is just a look.
        command = ("LOCK.RENEW", self.name, lease.owner, ttl) if ttl > 0 else ("LOCK.FENCE", self.name, lease.owner, 0)
        holds = await self._link.known(self._link.ask(*command))
        if not holds:
            self._link.keeper.lose(lease)
        return holds

    async def _locked(self) -> bool:
        return bool(await self._link.ask("EXISTS", self.name))

    async def _owned(self) -> bool:
        lease = self._held()
        return lease is not None and await self._holds(lease)

    async def _guarded(self, command: tuple[Any, ...]) -> Any:
        lease = self._required("Cannot guard a command with an unlocked lock")
        try:
            reply = await self._link.once("LOCK.GUARD", self.name, lease.owner, *command)
        except self._link.errors.ResponseError as error:
            if str(error).startswith("NOTHELD"):
                self._link.keeper.lose(lease)
                self._not_owned("guard a command with")
            raise
        callbacks = getattr(self.redis, "response_callbacks", {})
        return callbacks[command[0]](reply) if command[0] in callbacks else reply

    def _held(self) -> Lease | None:
        """What is held here, also under a token that was put into `local` by hand. A forked process holds nothing."""
        hold = self.local.hold()
        return None if hold.token is None or hold.is_inherited() else self._lease_of(hold.token)

    def _lease_of(self, token: str | bytes) -> Lease:
        """The caller's lease if it has this owner. Otherwise a stand-in for a lease that was acquired elsewhere."""
        hold: Hold = self.local.hold()
        if hold.lease and hold.lease.is_of(token) and hold.is_open() and not hold.is_inherited():
            return hold.lease
        lease = Lease(self._link, self._link.encode(token), RENEWED)
        # Its end is unknown. For so long the background repeats a release that fails.
        lease.until = now() + RENEWED / 1000
        return lease

    def _required(self, problem: str) -> Lease:
        return self._held() or self._link.fail(problem)

    def _lease(self) -> Lease:
        lease: Lease | None = self.local.lease
        if lease is None or lease.pid != os.getpid():
            self._link.fail("This lock has not been acquired")
        return lease

    def _not_owned(self, action: str) -> NoReturn:
        self._link.fail(f"Cannot {action} a lock that's no longer owned", "LockNotOwnedError")


class MakesLocks(Generic[L]):
    """What a client of redis-py needs so that its `lock()` makes locks of this package."""

    _lock_class: type[L]

    def lock(
        self,
        name: Key,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        lock_class: Any = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
        **options: Any,
    ) -> L:
        """Makes a lock. `options` are the arguments of `Lock` that redis-py doesn't know, such as `shared`.

        >>> client.lock("orders:42", timeout=10, shared=True).name
        'orders:42'
        """
        make: Callable[..., L] = lock_class or self._lock_class
        arguments = (timeout, sleep, blocking, blocking_timeout, thread_local, raise_on_release_error)
        return make(self, name, *arguments, **options)
