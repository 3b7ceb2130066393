"""A socket from phpredis's pool keeps the database of its last user."""

from contextlib import ExitStack

import pytest
from support import Worker
from versions import with_each_php, with_recent_libraries

from kit.server import Server


@pytest.fixture
def server(stack: ExitStack) -> Server:
    return stack.enter_context(Server())


def pconnect(server: Server) -> str:
    return f"$redis = new Redis(); $redis->pconnect('{server.host}', {server.port})"


def after_database_3(stack: ExitStack, php: str, server: Server) -> Worker:
    """A worker whose pool has one socket, which is in database 3."""
    worker = Worker(stack, php)
    worker.run(f"{pconnect(server)}; $redis->select(3); unset($redis)")
    return worker


def take_lock(worker: Worker, connect: str) -> None:
    assert worker.run(rf"""
        $locks = new Redislock\Locks(function () {{ {connect}; return $redis; }});
        return $locks->lock('k', 600)->acquire(0)
    """)


def databases_with_keys(server: Server) -> list[str]:
    return [line.split(":")[0] for line in server.call("INFO", "keyspace").splitlines()[1:]]


@with_each_php
@pytest.mark.parametrize(("selection", "database"), [("", "db0"), ("$redis->select(5)", "db5")])
def test_a_lock_is_in_its_clients_database(
    stack: ExitStack, php: str, server: Server, selection: str, database: str
) -> None:
    take_lock(after_database_3(stack, php, server), f"{pconnect(server)}; {selection}")

    assert databases_with_keys(server) == [database]


@with_recent_libraries
def test_a_client_that_connects_late_is_in_database_0(stack: ExitStack, php: str, server: Server) -> None:
    options = f"['host' => '{server.host}', 'port' => {server.port}, 'persistent' => true]"

    take_lock(after_database_3(stack, php, server), f"$redis = new Redis({options})")

    assert databases_with_keys(server) == ["db0"]


@with_each_php
def test_a_log_file_is_not_taken_for_the_clients_socket(stack: ExitStack, php: str, server: Server) -> None:
    take_lock(after_database_3(stack, php, server), f"$GLOBALS['log'] = tmpfile(); {pconnect(server)}")

    assert databases_with_keys(server) == ["db0"]


@with_each_php
def test_without_pooling_the_application_keeps_its_database(stack: ExitStack, php: str, server: Server) -> None:
    worker = Worker(stack, php)
    worker.run(f"ini_set('redis.pconnect.pooling_enabled', '0'); {pconnect(server)}; $redis->select(3)")

    take_lock(worker, pconnect(server))
    worker.run("$redis->set('data', 'text')")

    assert server.call("EXISTS", "data") == 0


@with_each_php
def test_a_user_without_select_gets_its_lock(stack: ExitStack, php: str, server: Server) -> None:
    server.call("ACL", "SETUSER", "default", "-select")

    take_lock(Worker(stack, php), pconnect(server))

    assert databases_with_keys(server) == ["db0"]


@with_each_php
def test_an_ordinary_client_sends_no_select(stack: ExitStack, php: str, server: Server) -> None:
    worker = after_database_3(stack, php, server)
    server.call("CONFIG", "RESETSTAT")

    take_lock(worker, f"$redis = new Redis(); $redis->connect('{server.host}', {server.port})")

    assert "cmdstat_select" not in server.call("INFO", "commandstats")
