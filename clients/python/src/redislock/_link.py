"""How one lock reaches its server: through the program's client, or on a private connection that follows it."""

import abc
import math
import re
from collections.abc import Awaitable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from ._clock import STALL, now
from ._gate import WIDTH, Gate
from ._library import advice_for, code_of, errors_of, is_transient, pool_arguments, text_of
from ._report import warn
from ._runtime import Command, Connection

if TYPE_CHECKING:
    from ._keeper import Keeper
    from ._mailbox import Mailbox
    from ._session import Session

T = TypeVar("T")

# The same warning about one server is logged once in so many seconds, however many locks it concerns.
QUIET = 10.0
# While locks are in use, Sentinel is asked for the primary so often, in seconds.
SENTINEL_INTERVAL = 1.0


class Server:
    """What all locks share that use one connection pool, or one node of a cluster client."""

    def __init__(self, keeper: "Keeper", pool: Any, errors: Any):
        self.keeper = keeper
        self.gate = Gate(keeper, getattr(pool, "max_connections", None) or 2 * WIDTH, errors.TimeoutError)
        self.mailbox: Mailbox | None = None
        self.session: Session | None = None
        # When the server last said that it has no mailboxes, or none for this user.
        self.no_mailbox_at = -math.inf
        # The database that the client said it has selected, and whether it may be asked.
        self.database: int | None = None
        self.tells_database = True
        self.sentinel_due = 0.0 if hasattr(pool, "get_master_address") and pool.is_master else math.inf
        self._warned_at: dict[str, float] = {}

    def warn(self, message: str, *arguments: object) -> None:
        """Logs a warning, unless the same message was logged a moment ago."""
        if now() - self._warned_at.get(message, -math.inf) >= QUIET:
            self._warned_at[message] = now()
            warn(message, *arguments)


class Link(abc.ABC):
    """A client and the keys of one lock."""

    def __init__(self, client: Any, name: Any):
        self.client = client
        self.name = name
        self.keys = tuple(dict.fromkeys(name)) if isinstance(name, list | tuple) else (name,)
        self.errors = errors_of(client.__class__)
        self.trouble = (self.errors.ConnectionError, self.errors.TimeoutError, OSError)
        # The client of a cluster has no pool of its own.
        self.pool: Any = getattr(client, "connection_pool", None)

    @property
    @abc.abstractmethod
    def keeper(self) -> "Keeper":
        """The runtime of the caller, which also looks after leases."""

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

    async def within(self, seconds: float, work: Coroutine[Any, Any, T]) -> T:
        """Waits for `work`, and raises the library's TimeoutError after `seconds`."""
        return await self.keeper.within(seconds, work, self.errors.TimeoutError)

    # Which server has the lock.

    def server(self) -> Server:
        """The shared state for the server that has this lock. A forked process and a new event loop begin anew."""
        home = self.pool
        attribute = "_redislock"
        if home is None:
            home = self.client
            # A client that doesn't know the slot yet finds it with its next command.
            with suppress(Exception):
                attribute = f"_redislock_{self.client.get_node_from_key(self.keys[0]).name}"

        keeper = self.keeper
        server: Server | None = getattr(home, attribute, None)
        if server is not None and server.keeper is keeper:
            return server

        with keeper.mutex:
            server = getattr(home, attribute, None)
            if server is None or server.keeper is not keeper:
                server = Server(keeper, self.source_or_none(), self.errors)
                setattr(home, attribute, server)
            return server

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
        answered = server.keeper.signal()

        async def ask() -> None:
            with suppress(Exception):
                await self.result(self.pool.get_master_address())
            server.sentinel_due = now() + SENTINEL_INTERVAL
            answered.set()

        server.keeper.start(ask())
        if patience:
            await answered.wait(patience)

    def has_left(self, connection: Connection) -> bool:
        """Whether Sentinel has led the client to another server than that of a private connection."""
        primary = getattr(self.pool, "master_address", None)
        return primary is not None and tuple(primary) != (connection.raw.host, connection.raw.port)

    # Commands through the program's client.

    async def execute(self, *command: object) -> Any:
        """Runs a command through the client, which may send it several times. The caller has a permit of the gate."""
        try:
            return await self.result(self.client.execute_command(*command))
        except Exception as error:
            if advice_for(error):
                raise self.explained(error) from None
            raise

    def explained(self, error: Exception) -> Exception:
        """The error, or one with advice if the setup of the server has caused it."""
        advice = advice_for(error)
        return self.errors.ResponseError(advice) if advice else error

    async def ask(self, *command: object, deadline: float = 0.0) -> Any:
        """Runs a command of a holder through the client, ahead of the requests for locks."""
        gate = self.server().gate
        permit = await gate.enter(urgent=True, deadline=deadline)
        answered = False
        try:
            reply = await self.execute(*command)
            answered = True
            return reply
        finally:
            gate.leave(permit, answered)

    async def holds(self, reply: Awaitable[Any]) -> bool:
        """Whether the reply to a renewal or release says that the owner held all keys."""
        try:
            return confirms(await reply)
        except self.errors.ResponseError as error:
            # Another value has replaced the lock.
            if code_of(error) == "WRONGTYPE":
                return False
            raise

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

    # Commands that must not be sent twice.

    async def once(self, *command: object) -> Any:
        """Runs a command without the client's resends, so that it runs once at most."""
        if getattr(self.client, "connection", None) is not None:
            # The client has a single connection, and may have selected another database than that of its pool.
            database = await self.database()
            if database is not None and database != int(self.pool.connection_kwargs.get("db", 0)):
                return await self._once_in(database, command)

        try:
            return await self._once(command)
        except self.errors.AskError:
            if self.pool is not None:
                raise
        # The slot has moved, and nothing ran. The client of a cluster learns the new node from a command of its own.
        await self.ask("EXISTS", self.keys[0])
        return await self._once(command)

    async def _once(self, command: Command) -> Any:
        source = self.source()
        if not hasattr(source, "get_connection"):
            return await source.execute_command(*command)

        raw = await self.result(source.get_connection(*pool_arguments(source.__class__)))
        try:
            await self.result(raw.send_command(*command))
            return await self.result(raw.read_response())
        finally:
            await self.result(source.release(raw))

    async def _once_in(self, database: int, command: Command) -> Any:
        connection = await self.connect(database)
        try:
            return await connection.call(command, self.pool.connection_kwargs.get("socket_timeout"))
        finally:
            await connection.close()

    # Private connections.

    async def connect(self, database: int | None = None, source: Any = None) -> Connection:
        """Opens a private connection, by default to the server that has this lock. The caller closes it."""
        connection = await self.keeper.connection_class.open(source or self.source(), self.errors)
        try:
            if database is not None and database != int(connection.raw.db or 0):
                await connection.call(("SELECT", database), STALL)
        except BaseException:
            await connection.close()
            raise
        return connection


def confirms(reply: Any) -> bool:
    """Whether the reply to a renewal or release, for one key or for several, names a holder of each key."""
    return None not in reply if isinstance(reply, list) else reply is not None
