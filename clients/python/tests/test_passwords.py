"""No log line, error or `repr` of the package shows a password. test-versions.sh adds libraries that print them."""

import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest
import redis
from conftest import Front, own_clients
from servers import Server

import redislock

# Every password has this word in it, and some have characters that `repr` escapes.
MARK = "hunter2"
PASSWORD = f"{MARK}-primary"
SENTINEL_PASSWORD = f"{PASSWORD}\\{MARK}"


@pytest.fixture
def primary() -> Iterator[Server]:
    with Server(config=f"requirepass {PASSWORD}") as server:
        yield server


@pytest.fixture
def sentinel(primary: Server) -> Iterator[Server]:
    config = f"""
        requirepass '{SENTINEL_PASSWORD}'
        sentinel monitor locks 127.0.0.1 {primary.port} 1
        sentinel auth-pass locks {PASSWORD}
    """
    with Server(is_sentinel=True, config=config) as server:
        yield server


def connect(front: Front, sentinel: Server) -> Any:
    settings = {"password": SENTINEL_PASSWORD, "retry": None}
    manager = front.library.Sentinel([("127.0.0.1", sentinel.port)], sentinel_kwargs=settings)
    front.adopt(manager.sentinels[0])

    return front.adopt(manager.master_for("locks", password=PASSWORD))


def refuse_logins(server: Server, password: str) -> None:
    with redis.Redis(port=server.port, password=password) as admin:
        admin.execute_command("ACL", "SETUSER", "default", "resetpass", ">another")
        admin.execute_command("CLIENT", "KILL", "TYPE", "normal")


@pytest.mark.parametrize("trouble", ["outage", "refused login"])
def test_the_log_has_no_password(
    front: Front, primary: Server, sentinel: Server, trouble: str, caplog: pytest.LogCaptureFixture
) -> None:
    client = connect(front, sentinel)
    renewed = front.enter(redislock.Lock(client, "renewed", ttl=6))
    session = front.enter(redislock.Lock(client, "session", timeout=60, session=True))
    released = front.enter(redislock.Lock(client, "given-back", timeout=60, retry_for=0))
    waiter = redislock.Lock(client, "given-back", blocking_timeout=3)
    wait = front.start(waiter.acquire)

    for server, password in ((sentinel, SENTINEL_PASSWORD), (primary, PASSWORD)):
        if trouble == "outage":
            server.kill()
        else:
            refuse_logins(server, password)

    # These errors are the library's own.
    with suppress(front.errors.ConnectionError, front.errors.TimeoutError):
        front.leave(released)
    with suppress(front.errors.ConnectionError, front.errors.TimeoutError):
        front.result(wait)

    for line in ("The release of 'given-back' failed", "The renewal of 'renewed' failed", "'session' is lost"):
        front.until(lambda line=line: line in caplog.text)

    assert MARK not in caplog.text
    assert MARK not in repr([renewed, session, released, waiter])


@dataclass
class Provider(redis.CredentialProvider):
    password: str

    def get_credentials(self) -> tuple[str]:
        return (self.password,)


LOGINS = [
    {"password": SENTINEL_PASSWORD},
    {"password": SENTINEL_PASSWORD.encode()},
    {"credential_provider": Provider(SENTINEL_PASSWORD)},
]


@pytest.mark.parametrize("login", LOGINS, ids=["text", "bytes", "provider"])
def test_an_error_of_any_shape_is_quoted_without_its_password(one_server: Server, login: dict[str, Any]) -> None:
    [secret] = login.values()
    errors = [redis.ConnectionError(f"down, despite {secret} and {secret!r}")]
    has_ended = threading.Event()

    class FailsAndThenHangs(redis.Redis):
        def execute_command(self, *_: object, **__: object) -> None:
            if errors:
                raise errors.pop()
            has_ended.wait(60)

    with FailsAndThenHangs(port=one_server.port, **login) as client, pytest.raises(redis.ConnectionError) as raised:
        redislock.Lock(client, "k", retry_for=2).locked()
    has_ended.set()

    assert "The one before: down, despite" in str(raised.value)
    assert MARK not in str(raised.value)


@own_clients
@pytest.mark.parametrize("login", LOGINS, ids=["text", "bytes", "provider"])
def test_the_packages_clients_print_no_password(front: Front, one_server: Server, login: dict[str, Any]) -> None:
    printed = repr(front.client(one_server.port, **login))

    assert str(one_server.port) in printed
    assert MARK not in printed


def test_a_password_that_is_a_common_word_leaves_no_gap_in_names(one_server: Server) -> None:
    with redislock.Redis(port=one_server.port, password="redis") as client:
        printed = repr(client)

    assert printed.count("***") == printed.count("password=***")
    assert "password=redis" not in printed
