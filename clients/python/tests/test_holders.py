"""Labels, and who holds a lock."""

import os

import pytest
from conftest import one_of_each
from kit.paths import VERSIONS
from servers import Server

import redislock
from redislock._origin import origin


@pytest.mark.parametrize("options", [{"protocol": 2}, {"protocol": 3, "decode_responses": True}], ids=str)
def test_everybody_sees_who_holds_a_lock_and_why(front, server, options):
    label = "größe 7/8\nreport"
    observer = redislock.Lock(front.client(server.port, **options), "orders:42")
    assert front.do(observer.holders()) == []

    lock = front.enter(front.lock(server.port, timeout=600, label=label))
    [holder] = front.do(observer.holders())

    assert holder.owner == server.holders("orders:42")[0]["owner"]
    assert holder.owner.endswith(f" {label}")
    assert (holder.key, holder.mode, holder.label, holder.fence) == ("orders:42", "exclusive", label, lock.fence)
    assert (holder.host, holder.process) == (origin().split("/")[0], os.getpid())
    assert holder.age >= 0
    assert holder.age + holder.time_left == pytest.approx(600, abs=0.01)

    front.leave(lock)
    assert front.do(observer.holders()) == []


def test_owners_of_other_forms_have_no_parts(front, one_server):
    for owner in ("a rival", "not/a/process/id label", b"\xff\xfe"):
        one_server.admin.execute_command("LOCK.ACQUIRE", "orders:42", owner, 600_000, "SHARED")

    holders = front.do(redislock.Lock(front.client(one_server.port, decode_responses=True), "orders:42").holders())
    assert [(it.mode, it.host, it.process, it.label) for it in holders] == [("shared", None, None, "")] * 3


def test_a_foreign_lock_has_only_its_time():
    with Server(VERSIONS[0], settings=("foreign-locks", "yes")) as server:
        server.admin.set("orders:42", "token", px=600_000)
        [holder] = redislock.Lock(server.admin, "orders:42").holders()

    assert (holder.mode, holder.owner, holder.fence, holder.age) == ("foreign", None, None, None)
    assert 0 < holder.time_left <= 600


@one_of_each
def test_each_key_of_a_lock_has_its_holder(front, one_server):
    lock = front.enter(front.lock(one_server.port, ["a", "b"], timeout=600, label="transfer"))
    assert [(it.key, it.label) for it in front.do(lock.holders())] == [("a", "transfer"), ("b", "transfer")]


@pytest.mark.parametrize(("label", "error"), [("ä" * 129, ValueError), ("\ud800", ValueError), (b"bytes", TypeError)])
def test_a_label_is_text_of_at_most_256_bytes(one_server, label, error):
    with pytest.raises(error, match="label"):
        redislock.Lock(one_server.admin, "orders:42", label=label)
    assert redislock.Lock(one_server.admin, "orders:42", timeout=600, label="ä" * 128).acquire()


def test_a_label_takes_no_chosen_token(one_server):
    lock = redislock.Lock(one_server.admin, "orders:42", timeout=600, label="report")
    with pytest.raises(ValueError, match="label"):
        lock.acquire(token="job-7")
    assert lock.acquire(blocking=False)
