"""The recommended setup as the manual writes it, with its `bind` line and the default ports, on IPv4 and on IPv6.

Each machine is a network namespace. They share a bridge in a further one, which has no route out.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from kit.paths import MODULE, ROOT, TOOL, VERSIONS, server_program
from kit.waiting import until

MANUAL = (ROOT / "docs/setup.md").read_text()
PASSWORD = "a-long-password"
SENTINEL_PASSWORD = "a-sentinel-password"
SERVER = server_program(VERSIONS[0])


def block(title: str) -> str:
    """The configuration block of the manual that begins with this comment."""
    [text] = re.findall(f"```text\n# {title}\n(.*?)```", MANUAL, re.DOTALL)
    return str(text)


@dataclass(frozen=True)
class Outcome:
    status: int
    output: str


class Namespace:
    """An empty network namespace, which lasts as long as its first process."""

    def __init__(self, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self.pid = self._start("unshare", "--net", "sleep", "infinity").pid

        own_namespace = Path("/proc/self/ns/net").readlink()
        until(lambda: Path(f"/proc/{self.pid}/ns/net").readlink() != own_namespace)
        self.ip("link set lo up")

    def _start(self, *command: object) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL)

        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        return process

    def start(self, *command: object) -> subprocess.Popen[bytes]:
        return self._start("nsenter", f"--target={self.pid}", "--net", *command)

    def run(self, *command: object, **variables: str) -> Outcome:
        words = ["nsenter", f"--target={self.pid}", "--net", "timeout", "150", *map(str, command)]
        environment = os.environ | {"REDISCLI_AUTH": PASSWORD} | variables

        ended = subprocess.run(words, env=environment, capture_output=True, text=True, check=False)
        return Outcome(ended.returncode, ended.stdout + ended.stderr)

    def ip(self, command: str) -> None:
        outcome = self.run("ip", *command.split())
        assert outcome.status == 0, outcome


class Machine(Namespace):
    """A machine with one address, a server and a Sentinel."""

    def __init__(self, cleanup: ExitStack, switch: Namespace, address: str, folder: Path) -> None:
        super().__init__(cleanup)
        self.address = address
        self.host = f"[{address}]" if ":" in address else address
        self.folder = folder / str(self.pid)
        self.folder.mkdir()

        switch.ip(f"link add link{self.pid} up master bridge type veth peer name eth0 netns {self.pid}")
        self.ip("link set eth0 up")

        if ":" in address:
            self.ip(f"address add {address}/64 dev eth0 nodad")
        else:
            self.ip(f"address add {address}/24 dev eth0")
            assert self.run("sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6").status == 0

    def start_programs(self, primary: Machine, extra_setting: str) -> None:
        server = block("redis.conf of every server").replace("/usr/lib/redis/modules/libredislock.so", str(MODULE))
        if self is not primary:
            server += block("redis.conf of each replica")

        # A busy test machine must not look like a failed server.
        sentinel = block("sentinel.conf").replace("locks 5000", "locks 30000").replace("locks 4000", "locks 180000")

        for name, text in {"redis": server + extra_setting, "sentinel": sentinel}.items():
            text_here = text.replace("10.0.0.1", primary.address)
            (self.folder / f"{name}.conf").write_text(f"{text_here}\ndir {self.folder}\nlogfile {name}.log\n")

        self.start(SERVER, self.folder / "redis.conf")
        self.sentinel = self.start(SERVER, self.folder / "sentinel.conf", "--sentinel")

        # After a stall of 2 s, a Sentinel would do nothing for 30 s.
        until(lambda: "PONG" in self.ask_sentinel("PING"))
        self.ask_sentinel("SENTINEL", "DEBUG", "tilt-trigger", "60000")

    def ask(self, *command: str) -> str:
        return self.run("redis-cli", "-h", self.address, *command).output

    def ask_sentinel(self, *command: str) -> str:
        return self.run("redis-cli", "-p", 26379, *command, REDISCLI_AUTH=SENTINEL_PASSWORD).output


class Group:
    """Three machines. The server of the last one listens only on its own address."""

    def __init__(self, cleanup: ExitStack, prefix: str, folder: Path) -> None:
        switch = Namespace(cleanup)
        switch.ip("link add bridge up type bridge")

        self.machines = [Machine(cleanup, switch, f"{prefix}{number}", folder) for number in (1, 2, 3)]
        self.first, self.second, self.last = self.machines

        self.behind_nat = Machine(cleanup, switch, f"{prefix}30", folder)
        """A further machine, whose own address is not among the members. It runs no server."""

        for machine in self.machines:
            machine.start_programs(self.first, f"bind {machine.address}" if machine is self.last else "")

        until(lambda: "lock_replicas_online:2" in self.first.ask("INFO", "lock"), pause=0.5)
        until(lambda: "lock_majority:1" in self.first.ask("INFO", "lock"), pause=0.5)
        self.first.ask("LOCK.QUARANTINE", "END")

    def redislock(self, *arguments: str) -> Outcome:
        """Runs the CLI with a URL that has no ports."""
        hosts = ",".join(machine.host for machine in self.machines)
        url = f"redis-sentinel://{hosts}/locks?sentinel_password={SENTINEL_PASSWORD}"

        return self.second.run(TOOL, "--node", url, "--node-timeout", "30s", *arguments)

    def doctor(self, *options: str) -> Outcome:
        return self.redislock("doctor", "--ttl", "1m", *options)

    def satisfies_the_doctor(self) -> bool:
        """The slow Sentinels here need a TTL above the manual's quarantine-time, so that advice is expected."""
        outcome = self.doctor("--json")

        return outcome.status == 0 and all('"rule":"long-leases"' in line for line in outcome.output.splitlines())

    def script(self, machine: Machine, name: str, *arguments: str, **variables: str) -> Outcome:
        """Runs a shipped script with the variables of the systemd drop-in. IPv6 addresses stand in brackets."""
        usual = {
            "REDISLOCK_SENTINEL_AUTH": SENTINEL_PASSWORD,
            "REDISLOCK_SENTINELS": " ".join(each.host for each in self.machines),
            "REDISLOCK_MEMBERS": " ".join(f"{each.host}:6379" for each in self.machines),
            "REDISLOCK_ADDRESS": f"{machine.host}:6379",
            "REDISLOCK_DATA": str(machine.folder / "appendonlydir"),
            "REDISLOCK_WAIT": "90",
        }

        return machine.run(ROOT / "packaging" / name, *arguments, **usual | variables)


@pytest.fixture(params=["fd00::", "10.0.0."], ids=["ipv6", "ipv4"])
def setup(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Group]:
    with ExitStack() as cleanup:
        yield Group(cleanup, request.param, tmp_path)


def test_the_setup_grants_locks_and_the_doctor_needs_no_ports(setup: Group) -> None:
    assert setup.redislock("exec", "--wait", "60s", "--key", "lock:k", "echo", "ran") == Outcome(0, "ran\n")

    # The Sentinels take a moment to learn of each other.
    until(setup.satisfies_the_doctor, pause=1)

    setup.last.sentinel.kill()
    setup.last.sentinel.wait()
    diagnosis = setup.doctor()

    assert diagnosis.status == 1
    assert f"{setup.last.host}:26379: this Sentinel can't be reached" in diagnosis.output
    assert "refuses the login" not in diagnosis.output


def test_the_scripts_reach_the_sentinels_and_their_own_server(setup: Group) -> None:
    until(lambda: setup.script(setup.last, "ready-probe.sh", REDISLOCK_HOST=setup.last.host).status == 0, pause=0.5)

    # The Sentinels may also have ports, and the members no brackets.
    plain = {
        "REDISLOCK_SENTINELS": " ".join(f"{machine.address}:26379" for machine in setup.machines),
        "REDISLOCK_MEMBERS": " ".join(f"{machine.address}:6379" for machine in setup.machines),
        "REDISLOCK_ADDRESS": f"{setup.last.address}:6379",
    }
    for variables in ({}, plain):
        start = setup.script(setup.last, "start-wait.sh", "echo", "options:", **variables)

        assert start.status == 0, start
        assert f"options: --replicaof {setup.first.address} 6379" in start.output
        assert "fails" not in start.output

    replica_stop = setup.script(setup.last, "stop-hook.sh")
    assert replica_stop.status == 0, replica_stop

    primary_stop = setup.script(setup.first, "stop-hook.sh")
    assert primary_stop.status == 0, primary_stop
    assert "role:slave" in setup.first.ask("INFO", "replication")


def test_a_server_starts_with_its_own_address_or_behind_nat_but_not_with_a_copied_one(setup: Group) -> None:
    def start(machine: Machine, member: Machine) -> Outcome:
        return setup.script(machine, "start-wait.sh", "echo", "options:", REDISLOCK_ADDRESS=f"{member.host}:6379")

    for copied_from in (setup.first, setup.second):
        refusal = start(setup.last, copied_from)

        assert refusal.status == 2, refusal
        assert f"another machine. Set it to this machine's own address, {setup.last.address}:6379" in refusal.output

    for machine in (setup.last, setup.behind_nat):
        assert f"options: --replicaof {setup.first.address} 6379" in start(machine, setup.last).output


@pytest.mark.parametrize(
    ("host_name", "address", "is_refused"),
    [
        ("db2", "db1.invalid:6379", True),
        ("db2.invalid", "db1.invalid:6379", True),
        ("db2", "db2.invalid:6379", False),
        ("db2", "db2.invalid:6380", False),
        ("container", "db1.invalid:6379", False),
    ],
)
def test_a_copied_host_name_is_refused(host_name: str, address: str, is_refused: bool) -> None:
    as_host = ("unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host_name)

    # The script checks the path of the data next, so it ends in any case.
    with ExitStack() as cleanup:
        start = Namespace(cleanup).run(
            *(*as_host, ROOT / "packaging/start-wait.sh", "true"),
            REDISLOCK_MEMBERS="db1.invalid:6379 db2.invalid:6379 db2.invalid:6380",
            REDISLOCK_SENTINELS="db1.invalid",
            REDISLOCK_ADDRESS=address,
        )

    assert ("another machine" if is_refused else "absolute path") in start.output


@pytest.mark.parametrize(
    ("variables", "port"),
    [
        ({"REDISLOCK_ADDRESS": "10.0.0.1:6380"}, 6380),
        ({"REDISLOCK_ADDRESS": "[fd00::1]:6380"}, 6380),
        ({"REDISLOCK_ADDRESS": "fd00::1:6380"}, 6380),
        ({}, 6379),
        ({"REDISLOCK_ADDRESS": "10.0.0.1"}, 6379),
        ({"REDISLOCK_ADDRESS": "[fd00::1]"}, 6379),
        ({"REDISLOCK_ADDRESS": "10.0.0.1:6380", "REDISLOCK_PORT": "6379"}, 6379),
        ({"REDISLOCK_ADDRESS": "10.0.0.1:6380", "REDISLOCK_HOST": "127.0.0.1"}, 6379),
    ],
)
def test_the_hook_chooses_among_two_servers_of_a_machine(tmp_path: Path, variables: dict[str, str], port: int) -> None:
    with ExitStack() as cleanup:
        machine = Namespace(cleanup)
        for each in (6379, 6380):
            machine.start(SERVER, "--port", each, "--dir", tmp_path, "--requirepass", PASSWORD)
        until(lambda: all("PONG" in machine.run("redis-cli", "-p", each, "PING").output for each in (6379, 6380)))

        hook = machine.run(ROOT / "packaging/stop-hook.sh", **variables)

    assert (hook.status, f"can spare 127.0.0.1:{port}\n" in hook.output) == (0, True), hook
