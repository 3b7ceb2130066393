"""Each method that talks to the server, in each state of the server."""

from contextlib import ExitStack

import pytest
from support import HERE, LIBRARIES, Worker, address_of
from versions import with_each_php_and_predis, with_oldest_and_newest_php

from kit.server import Server
from kit.states import Group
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
    ("plain", "$lock->run(fn () => true, 0)"),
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

STATES = ["quarantine", "no_majority", "loading", "maxclients", "full_memory", "switch"]
MUST_WORK = {"quarantine": QUERIES + HOLDERS, "full_memory": QUERIES + HOLDERS + HANDED_OVER, "no_majority": QUERIES}
MUST_FAIL = {"quarantine": GRANTS + HANDED_OVER}


@with_oldest_and_newest_php
@pytest.mark.parametrize("state", STATES)
def test_every_method_in(stack: ExitStack, php: str, state: str) -> None:
    group = Group(stack)
    address = {"host": "127.0.0.1", "port": group.proxy.port}
    store = {"retry_for": 0, "default_ttl": 600}
    workers = [Worker(stack, php).boot({"client": library, "default": address}, **store) for library in LIBRARIES]

    for worker in workers:
        worker.run(f"ini_set('error_log', '{group.primary.folder}/warnings')")
        set_up_all(worker)

    with group.state(state):
        for worker in workers:
            call_all(worker, state)

    for worker in workers:
        worker.run("foreach ($cells as [, $lock]) { $lock->release(); }")

    stranded = group.primary.call("KEYS", "*cell *")
    assert not stranded, stranded


def set_up_all(worker: Worker) -> None:
    for number, (kind, _) in enumerate(CELLS):
        worker.run(f"$key = 'cell {worker.process.pid} {number}'; {SETUPS[kind]}; $cells[] = [$key, $lock]")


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


@with_each_php_and_predis
@pytest.mark.parametrize("is_outage", [False, True], ids=["healthy", "outage"])
def test_no_method_causes_a_deprecation_notice(stack: ExitStack, php: str, is_outage: bool) -> None:
    server = stack.enter_context(Server())
    log = server.folder / "php.log"
    sources = HERE.parent / "src"

    worker = Worker(stack, php)
    worker.run(f"""
        error_reporting(E_ALL);
        ini_set('log_errors', '1');
        ini_set('error_log', '{log}');
    """)
    worker.boot({"client": "predis", "default": address_of(server)}, retry_for=0, default_ttl=600)

    # PHP reports deprecated syntax when it compiles a file.
    for file in sources.rglob("*.php"):
        worker.run(f"require_once '{file}'")

    set_up_all(worker)
    server.call("CONFIG", "SET", "min-replicas-to-write", int(is_outage))

    for number, (_, expression) in enumerate(CELLS):
        worker.send(f"[$key, $lock] = $cells[{number}]; return {expression}")
        answer = worker.answer()
        error = answer.get("error", "")
        assert answer.get("value") or "needs Redis 7.0" in error or (is_outage and "NOREPLICAS" in error), answer

    # The releases that have failed are sent at the end of the script.
    server.call("CONFIG", "SET", "min-replicas-to-write", 0)
    worker.send("trigger_error('notices reach the log', E_USER_DEPRECATED); exit")
    assert worker.process.wait(120) == 0

    logged = log.read_text()
    assert "notices reach the log" in logged
    assert ("will be sent again" in logged) == is_outage

    # The libraries and frameworks have notices of their own.
    assert [line for line in logged.splitlines() if f" in {sources}" in line] == []


def test_a_lost_majority_ends_symfonys_wait(stack: ExitStack, php: str) -> None:
    group = Group(stack)
    worker = Worker(stack, php).boot({"client": "phpredis", "default": address_of(group.primary)}, retry_for=2)
    group.primary.call("LOCK.ACQUIRE", "k", "rival", 600_000)

    worker.send("$factory->createLock('k')->acquire(true)")
    until(lambda: group.primary.call("LOCK.WAITERS", "k"))

    with group.state("no_majority"):
        assert "NOREPLICAS" in worker.answer()["error"]
