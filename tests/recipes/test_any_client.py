"""The lock of docs/libraries.md, with Debian's ruby-redis."""

import re
import subprocess
from collections.abc import Iterator

import pytest
import redis
from conftest import output, start

from kit.paths import ROOT, VERSIONS
from kit.proxy import Proxy
from kit.server import Server
from kit.waiting import until

LOCK, USE = re.findall(r"```ruby\n(.*?)```", (ROOT / "docs/libraries.md").read_text(), re.DOTALL)
KEY = "lock:order:42"


@pytest.fixture(params=VERSIONS)
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(request.param) as server:
        yield server


def ruby(program: str, port: int, **constants: float) -> subprocess.Popen[str]:
    """Starts a program after the page's lock, whose constants may get other values."""
    lock = LOCK
    for name, value in constants.items():
        lock, count = re.subn(rf"^{name} = \S+", f"{name} = {value}", lock, flags=re.MULTILINE)
        assert count == 1

    return start(["ruby", "-e", lock + program], redis.Redis(port=port))


def failure(process: subprocess.Popen[str]) -> str:
    printed, _ = process.communicate(timeout=240)
    assert process.returncode == 1, printed
    return printed


def test_contenders_lose_no_update(server: Server) -> None:
    program = """
        data = Redis.new
        25.times do
          with_lock("counter:lock") do
            count = data.get("counter").to_i
            sleep 0.002
            data.set("counter", count + 1)
          end
        end
    """
    server.call("LOCK.ACQUIRE", "counter:lock", "starter", 600_000)
    contenders = [ruby(program, server.port, WAIT=60_000, READ_TIMEOUT=90) for _ in range(4)]
    until(lambda: server.info()["lock_waiters"] == "4")
    server.call("LOCK.RELEASE", "counter:lock", "starter")

    for contender in contenders:
        output(contender)

    assert server.call("GET", "counter") == "100"


@pytest.mark.parametrize("command", [b"LOCK.REENTER", b"LOCK.RENEW", b"LOCK.RELEASE"])
def test_a_lost_reply_does_no_harm(server: Server, command: bytes) -> None:
    with Proxy(server.port) as proxy:
        proxy.lose_reply_to = command

        assert re.fullmatch(r"charged, .* \d{16}\nshipped\n", output(ruby(USE, proxy.port)))
        assert proxy.lose_reply_to is None

    assert server.call("LOCK.INFO", KEY) is None


def test_a_grant_whose_reply_times_out_is_released(server: Server) -> None:
    with Proxy(server.port) as proxy:
        proxy.delay = 5
        printed = failure(ruby(USE, proxy.port, READ_TIMEOUT=0.3, TTL=3_600_000))

        assert "TimeoutError" in printed
        assert "charged" not in printed
        until(lambda: server.info()["lock_grants"] != "0" and server.call("LOCK.INFO", KEY) is None)


@pytest.mark.parametrize(("limit", "error"), [({"WAIT": 100}, "is busy"), ({"READ_TIMEOUT": 0.5}, "TimeoutError")])
def test_a_wait_that_ends_leaves_nothing_behind(server: Server, limit: dict[str, float], error: str) -> None:
    server.call("LOCK.ACQUIRE", KEY, "other", 600_000)
    assert error in failure(ruby(USE, server.port, **limit))

    server.call("LOCK.RELEASE", KEY, "other")
    assert server.call("LOCK.INFO", KEY) is None
    assert "shipped" in output(ruby(USE, server.port))


def test_the_work_stops_when_the_lock_is_lost(server: Server) -> None:
    program = USE.replace("renew.call", f'Redis.new.del("{KEY}"); renew.call')

    printed = failure(ruby(program, server.port))

    assert "is lost" in printed
    assert "shipped" not in printed


@pytest.mark.parametrize("ending", ["", "break"])
def test_a_loss_in_the_last_step_raises(server: Server, ending: str) -> None:
    program = f'p(with_lock("{KEY}") {{ STEP; {ending} 42 }})'

    assert output(ruby(program.replace("STEP", "nil"), server.port)) == "42\n"
    assert "is lost" in failure(ruby(program.replace("STEP", f'Redis.new.del("{KEY}")'), server.port))


@pytest.mark.parametrize("trouble", [f'Redis.new.del("{KEY}")', f'Redis.new.set("{KEY}", "overwritten")'])
def test_neither_a_loss_nor_a_failed_release_hides_an_error_of_the_work(server: Server, trouble: str) -> None:
    program = f"""
        begin
          with_lock("{KEY}") {{ {trouble}; raise IOError }}
        rescue => error
          puts "caught #{{error.class}}"
        end
    """

    assert "caught IOError" in output(ruby(program, server.port))


def test_calls_with_the_same_seed_exclude_each_other(server: Server) -> None:
    program = f'srand(1); with_lock("{KEY}") {{ srand(1); with_lock("{KEY}") {{ puts "two holders" }} }}'

    assert "is busy" in failure(ruby(program, server.port, WAIT=100))


def test_a_grant_that_arrives_after_its_lease_starts_no_work(server: Server) -> None:
    with Proxy(server.port) as proxy:
        proxy.delay = 0.4
        printed = failure(ruby(USE, proxy.port, TTL=300))

    assert "is lost" in printed
    assert "charged" not in printed
