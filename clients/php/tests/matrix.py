"""Each method that talks to the server, in each state of the server."""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from support import LIBRARIES, Worker, refusal, start_group

from kit.paths import VERSIONS, server_program
from kit.proxy import Proxy
from kit.resp import Connection, ServerError
from kit.waiting import until

# How each cell takes its lock before the state begins.
SETUPS = {
    "plain": "$lock = $locks->lock($key, 600); $lock->acquire()",
    "reader": "$lock = $locks->lock($key, 600, shared: true); $lock->acquire()",
    "symfony": "$lock = $factory->createLock($key, 600); $lock->acquire(true)",
    "laravel": "$lock = $cache->lock($key, 600); $lock->block(10)",
}
# Each expression is true if the result is right.
QUERIES = [
    ("plain", "$lock->isHeld(askServer: true)"),
    ("plain", "$locks->holders($key)[0]->fence === $lock->fence()"),
    ("symfony", "$lock->isAcquired()"),
    ("laravel", "$lock->isOwnedByCurrentProcess()"),
]
HOLDERS = [
    ("plain", "$lock->renew()"),
    ("plain", "$lock->run(fn () => true)"),
    ("plain", "$lock->release()"),
    ("plain", "$locks->forceRelease($key) === null"),
    ("symfony", "$lock->refresh() === null"),
    ("symfony", "$lock->acquire()"),
    ("symfony", "$lock->release() === null"),
    ("laravel", "$lock->refresh()"),
    ("laravel", "$lock->release()"),
    ("laravel", "$cache->restoreLock($key, $lock->owner())->release()"),
    ("laravel", "$cache->lock($key)->forceRelease() === null"),
]
GRANTS = [
    ("plain", '$locks->lock("$key free", 600)->run(fn () => true, 0)'),
    ("plain", '$locks->lock("$key free", 600, session: true)->run(fn () => true, 0)'),
    ("reader", "$lock->upgrade(0.05)"),
    ("symfony", '$factory->createLock("$key free")->acquireRead()'),
    ("laravel", '$cache->lock("$key free")->get(fn () => true)'),
    ("laravel", '$cache->lock("$key free")->block(0.05, fn () => true)'),
]
# Another process may release these, so they must not be reclaimed.
HANDED_OVER = [
    ("plain", "$locks->lock($key, 600)->takeOver($lock->handOver())"),
    ("laravel", "$lock->owner() && $lock->refresh()"),
]
OTHERS = [
    ("plain", "!$locks->lock($key)->acquire(0.05)"),
    ("plain", "$lock->downgrade()"),
    ("plain", "$lock->guarded('INCR', md5($key)) === 1"),
    ("symfony", "$lock->acquireRead()"),
]
CELLS = QUERIES + HOLDERS + GRANTS + HANDED_OVER + OTHERS


class Group:
    """The workers connect through the proxy, as through a name that follows the primary."""

    def __init__(self, stack: ExitStack) -> None:
        config = "appendonly yes\nappendfsync no"
        if b" v=6." not in subprocess.check_output([server_program(VERSIONS[0]), "--version"]):
            config += "\nenable-debug-command yes"

        self.primary, self.replica = start_group(stack, 1, config)
        self.proxy = stack.enter_context(Proxy(self.primary.port))
        self.operator = stack.enter_context(closing(Connection(self.primary.port, timeout=600)))

    def await_error(self, code: str) -> None:
        until(lambda: refusal(self.primary) == code, code, pause=0.1)


def quarantine(group: Group) -> Iterator[None]:
    group.replica.kill()
    group.replica.start()
    group.await_error("QUARANTINE")
    yield
    group.primary.call("LOCK.QUARANTINE", "END")


def no_majority(group: Group) -> Iterator[None]:
    group.replica.process.send_signal(signal.SIGSTOP)
    group.await_error("NOREPLICAS")
    yield
    group.replica.process.send_signal(signal.SIGCONT)


def loading(group: Group) -> Iterator[None]:
    # The server answers after each thousand commands that it loads.
    group.primary.call("EVAL", "for _ = 1, 400000 do redis.call('INCR', 'filler') end", 0)
    group.primary.call("CONFIG", "SET", "key-load-delay", 20)
    group.operator.send("DEBUG", "LOADAOF")
    group.await_error("LOADING")
    yield

    # Redis 6.2 refuses this, and loads the rest slowly.
    with suppress(ServerError):
        group.primary.call("CONFIG", "SET", "key-load-delay", 0)
    group.operator.read()


def maxclients(group: Group) -> Iterator[None]:
    group.operator.call("CONFIG", "SET", "maxclients", 1)
    group.proxy.cut()
    yield
    group.operator.call("CONFIG", "SET", "maxclients", 100)


def full_memory(group: Group) -> Iterator[None]:
    group.primary.call("CONFIG", "SET", "maxmemory", 1)
    yield
    group.primary.call("CONFIG", "SET", "maxmemory", 0)


def switch(group: Group) -> Iterator[None]:
    group.primary.call("FAILOVER")
    group.await_error("READONLY")
    yield
    group.primary = group.replica
    group.proxy.target = group.primary.port
    group.proxy.cut()


STATES = {state.__name__: state for state in (quarantine, no_majority, loading, maxclients, full_memory, switch)}
MUST_WORK = {"quarantine": QUERIES + HOLDERS, "full_memory": QUERIES + HOLDERS + HANDED_OVER, "no_majority": QUERIES}
MUST_FAIL = {"quarantine": GRANTS + HANDED_OVER}


def every_method_in(stack: ExitStack, php: str, state: str) -> None:
    group = Group(stack)
    address = {"host": "127.0.0.1", "port": group.proxy.port}
    workers = [Worker(stack, php).boot({"client": library, "default": address}, retry_for=0) for library in LIBRARIES]

    for worker in workers:
        worker.run(f"ini_set('error_log', '{group.primary.folder}/warnings')")
        for number, (kind, _) in enumerate(CELLS):
            worker.run(f"$key = 'cell {worker.process.pid} {number}'; {SETUPS[kind]}; $cells[] = [$key, $lock]")

    with contextmanager(STATES[state])(group):
        for worker in workers:
            call_all(worker, state)

    for worker in workers:
        worker.run("foreach ($cells as [, $lock]) { $lock->release(); }")

    stranded = group.primary.call("KEYS", "*cell *")
    assert not stranded, stranded


def call_all(worker: Worker, state: str) -> None:
    for number, cell in enumerate(CELLS):
        _, expression = cell
        worker.send(f"[$key, $lock] = $cells[{number}]; return {expression}")
        answer = worker.answer()

        if answer.get("transient") or "needs Redis 7.0" in answer.get("error", ""):
            assert cell not in MUST_WORK.get(state, []), (cell, answer)
        else:
            assert answer == {"value": True}, (cell, answer)
            assert cell not in MUST_FAIL.get(state, GRANTS), cell
