"""How one lock reaches its server: through the program's client, or on a private connection that follows it."""

import abc
import re
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, NoReturn, TypeVar

from ._clock import STALL, jitter, now
from ._library import (
    CommandName,
    advice_for,
    errors_of,
    interruption_behind,
    is_hooked,
    is_transient,
    text_of,
)
from ._runtime import Connection, Runtime
from ._server import ATTRIBUTE, Primary, Server

T = TypeVar("T")

# While locks are in use, Sentinel is asked for the primary so often, in seconds.
SENTINEL_INTERVAL = 1.0
# The pauses before a call is repeated double from the first to the longest, in seconds.
FIRST_PAUSE = 0.02
LONGEST_PAUSE = 0.5


class Link(abc.ABC):
    """A client and the keys of one lock."""

    def __init__(self, client: Any, name: Any):
        self.client = client
        self.name = name
        self.keys = tuple(dict.fromkeys(name)) if isinstance(name, list | tuple) else (name,)
        self.errors = errors_of(client.__class__)
        self.trouble = (self.errors.ConnectionError, self.errors.TimeoutError)
        # The client of a cluster has no pool of its own.
        self.pool: Any = getattr(client, "connection_pool", None)

    @property
    @abc.abstractmethod
    def runtime(self) -> Runtime:
        """The threads of this process, or the caller's event loop."""

    @abc.abstractmethod
    async def result(self, call: Any) -> Any:
        """The result of a call of the client or the lock: with asyncio it is awaited."""

    @abc.abstractmethod
    def task(self) -> object:
        """Something that is equal for all calls from one thread, or from one task."""

    def shares_client(self) -> bool:
        """Whether the background may use the client while the program does."""
        return True

    def encode(self, word: object) -> bytes:
        """The bytes that the client sends for a token or a key."""
        return word if isinstance(word, bytes) else bytes(self.client.get_encoder().encode(word))

    def fail(self, message: str, kind: str = "LockError") -> NoReturn:
        """Raises an error about this lock."""
        raise getattr(self.errors, kind)(message, lock_name=self.name)

    def is_transient(self, error: BaseException) -> bool:
        """Whether the same request may work a little later."""
        return is_transient(error, self.errors)

    def may_have_run(self, name: CommandName, error: BaseException) -> bool:
        """Whether the server may have run a command that has ended with this error."""
        if isinstance(error, self.errors.ResponseError):
            return False
        # A hook may have replaced the name that counts.
        return name.sent > 0 or (is_hooked(self.client) and "connecting to" not in str(error))

    def patience(self) -> float:
        """For how many seconds a call repeats transient errors. 0 if the client's retries are switched off."""
        retry: Any = getattr(self.pool, "connection_kwargs", {}).get("retry")
        return 0.0 if hasattr(retry, "get_retries") and retry.get_retries() == 0 else STALL

    async def repeat(
        self,
        attempt: Callable[[], Awaitable[T]],
        deadline: float | None = None,
        may_repeat: Callable[[Exception], bool] | None = None,
    ) -> T:
        """Makes attempts until one has no transient error. Raises the last error when the time is over."""
        began = now()
        pause = FIRST_PAUSE

        while True:
            try:
                return await attempt()
            except Exception as error:
                end = began + self.patience() if deadline is None else deadline
                if now() + pause >= end or not self.is_transient(error) or (may_repeat and not may_repeat(error)):
                    raise

            await self.follow_sentinel(self.server())
            await self.runtime.sleep(jitter(pause))
            pause = min(2 * pause, LONGEST_PAUSE)

    async def within(self, seconds: float, work: Coroutine[Any, Any, T]) -> T:
        """Waits for `work`, and raises the library's TimeoutError after `seconds`."""
        return await self.runtime.within(seconds, work, self.errors.TimeoutError)

    # Which server has the lock.

    def server(self) -> Server:
        """The shared state for the server that has this lock. A forked process and a new event loop begin anew."""
        home = self.pool
        attribute = ATTRIBUTE
        if home is None:
            home = self.client
            # A client that doesn't know the slot yet finds it with its next command.
            with suppress(Exception):
                attribute = f"{ATTRIBUTE}_{self.client.get_node_from_key(self.keys[0]).name}"

        runtime = self.runtime
        server: Server | None = getattr(home, attribute, None)
        if server is not None and server.runtime is runtime:
            return server

        with runtime.mutex:
            server = getattr(home, attribute, None)
            if server is None or server.runtime is not runtime:
                server = Server(runtime, self.source_or_none(), self.errors)
                setattr(home, attribute, server)
            return server

    async def find_server(self) -> Server:
        """As `server`, but a cluster client that has not connected yet first learns its nodes."""
        if self.source_or_none() is None and hasattr(self.client, "initialize"):
            await self.result(self.client.initialize())
        return self.server()

    def source(self) -> Any:
        """What makes the client's connections to that server: a pool, or the node of an asyncio cluster client."""
        if self.pool is not None:
            return self.pool
        node = self.client.get_node_from_key(self.keys[0])
        client_of = getattr(self.client, "get_redis_connection", None) or getattr(
            self.client, "get_valkey_connection", None
        )
        return client_of(node).connection_pool if client_of else node

    def source_or_none(self) -> Any:
        """As `source`, but None while a cluster client doesn't know the slot."""
        with suppress(Exception):
            return self.source()
        return None

    async def follow_sentinel(self, server: Server, patience: float = 0.0) -> None:
        """Has the client's pool ask Sentinel for the primary, if that is due. Waits `patience` for the answer.

        By itself the pool asks only when it connects. After a planned failover it would lock on the old primary for
        ten more seconds, while newer clients lock on the new one.
        """
        if now() < server.sentinel_due:
            return
        # One question at a time, unless it hangs.
        server.sentinel_due = now() + STALL
        answered = server.runtime.signal()

        async def ask() -> None:
            asked_at = now()
            with suppress(Exception):
                address = await self.result(self.pool.get_master_address())
                # The answer to a question that hung may come after that to a later one.
                if asked_at > server.primary.asked_at:
                    server.primary = Primary(tuple(address), asked_at)

            server.sentinel_due = now() + SENTINEL_INTERVAL
            answered.set()

        server.runtime.start(ask())
        if patience:
            await answered.wait(patience)

    # Commands through the program's client.

    async def execute(self, *command: object, **options: object) -> Any:
        """Runs a command through the client, which may send it several times. The caller has a permit of the gate."""
        try:
            return await self.result(self.client.execute_command(*command, **options))
        except Exception as error:
            if (better := self.explained(error)) is not error:
                raise better from None
            raise

    def explained(self, error: Exception) -> Exception:
        """The error, one with advice if the server's setup has caused it, or that of the program's signal handler."""
        if advice := advice_for(error):
            explained: Exception = self.errors.ResponseError(advice)
            return explained
        return interruption_behind(error) or error

    async def ask(self, *command: object, limit: float | None = None, **options: object) -> Any:
        """Runs a command of a holder through the client, ahead of the requests for locks.

        Raises the library's TimeoutError when the server has been silent for `limit` seconds.
        """
        began = now()
        gate = self.server().gate
        permit = await gate.enter(urgent=True, deadline=0.0)
        answered = False

        try:
            work = self.execute(*command, **options)
            if limit is not None:
                silence = now() - max(began, gate.answered_at)
                work = self.within(limit - silence, work)

            reply = await work
            answered = True
            return reply
        finally:
            gate.leave(permit, answered)

    async def drop_leftovers(self, reply: object) -> bool:
        """Closes the client's idle connections if a malformed reply may be that of an earlier command."""
        return False

    async def database(self) -> int | None:
        """The database that the client uses, which `select()` may have changed. None if the client can't tell."""
        server = self.server()
        if self.pool is not None and server.tells_database:
            try:
                info = text_of(await self.ask("CLIENT", "INFO"))
            except self.errors.ResponseError as error:
                if self.is_transient(error):
                    raise
                server.tells_database = False
            else:
                server.database = int(re.findall(r" db=(\d+)", info)[0])
        return server.database

    # Private connections.

    async def connect(self, database: int | None = None, source: Any = None) -> Connection:
        """Opens a private connection, by default to the server that has this lock. The caller closes it."""
        connection = await self.runtime.connection_class.open(source or self.source(), self.errors)
        try:
            if database is not None and database != int(connection.raw.db or 0):
                await connection.call(("SELECT", database), STALL)
        except BaseException:
            await connection.close()
            raise
        return connection
