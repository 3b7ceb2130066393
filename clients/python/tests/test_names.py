"""Owners and connections say where they are."""

import os

import pytest
from conftest import one_of_each

import redislock
from redislock._origin import origin, program, readable


def name_of_holder(server):
    """The name of the connection that the lock is bound to."""
    connection = server.holders("orders:42")[0]["client"]
    return next(client["name"] for client in server.admin.client_list() if int(client["id"]) == connection)


def test_owners_and_connections_name_host_process_and_program(front, server):
    lock = front.lock(server.port, timeout=60, session=True)
    assert front.do(lock.acquire())
    where, _, random = server.holders("orders:42")[0]["owner"].rpartition("/")
    assert (where, len(random)) == (origin(), 32)
    assert where.split("/")[1] == str(os.getpid())
    assert name_of_holder(server) == where
    front.do(lock.release())


def test_an_owner_has_128_bits_from_the_systems_random_source(one_server, monkeypatch):
    monkeypatch.setattr(os, "urandom", lambda size: b"\xab" * size)

    with redislock.Lock(one_server.admin, "orders:42", timeout=60):
        assert one_server.holders("orders:42")[0]["owner"] == f"{origin()}/{'ab' * 16}"


@one_of_each
def test_a_name_that_the_user_has_chosen_stays(front, one_server):
    client = front.client(one_server.port, client_name="billing")
    lock = redislock.Lock(client, "orders:42", timeout=60, session=True)
    assert front.do(lock.acquire())
    assert name_of_holder(one_server) == "billing"
    front.do(lock.release())


@one_of_each
def test_who_may_not_name_connections_locks_all_the_same(front, one_server):
    one_server.admin.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-client")
    client = front.client(one_server.port, username="app", password="secret")
    lock = redislock.Lock(client, "orders:42", timeout=60, session=True)
    assert front.do(lock.acquire())
    assert name_of_holder(one_server) == ""
    assert front.do(lock.owned())
    front.do(lock.release())


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("web-7.example.com", "web-7.example.com"),
        ("my backup\n\x1b[31m$(x)", "my_backup___31m__x_"),
        ("größe", "gr__e"),
    ],
)
def test_what_is_hard_to_read_is_replaced(name, shown):
    assert readable(name) == shown
    assert len(readable(name * 1000)) == 64


def test_a_program_has_the_name_of_its_file_or_folder():
    assert program("/srv/app/backup.py") == "backup.py"
    assert program("/srv/app/reports/__main__.py") == "reports"
