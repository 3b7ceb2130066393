"""The two images, built from their Dockerfiles. test_release_images.py has the slow tests."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from images import SERVER_USER, Container, Store, add_busybox, add_server, copy, install
from support import LONG, NATIVE_SERVER, output, serve, wait_until

from kit.paths import ROOT, VERSIONS, server_program
from kit.resp import encode

MODULE = "/usr/lib/redis/modules/libredislock.so"
DEFAULT_MAX_TTL = 86_400_000


@pytest.fixture(scope="module", params=VERSIONS)
def image(request: pytest.FixtureRequest, store: Store, modules_image: str) -> str:
    server = server_program(request.param)
    family = output(server, "--version").split()[0].lower()

    with store.stand_in(f"official-{request.param}", family) as root:
        add_busybox(root)
        add_server(root, family, server)
        # Debian always has it.
        copy(output("cc", "-print-file-name=libgcc_s.so.1"), root, "/lib/libgcc_s.so.1")

        # The images have the tools of Debian or those of BusyBox, so each family is tested with one kind.
        if family == "redis":
            (root / "bin/sh").unlink()
            install("dash", root, "/bin/sh")
            for tool in ["awk", "sed", "grep"]:
                install(tool, root, f"/usr/bin/{tool}")

    store.build(f"locks-{request.param}", SERVER=f"official-{request.param}", MODULES=modules_image)
    return f"locks-{request.param}"


@pytest.fixture
def container(store: Store, image: str) -> Iterator[Container]:
    container = Container(store, image)
    yield container
    store.buildah("rm", container.name)


def assert_loads_once(container: Container, command: list[str], max_ttl: int = DEFAULT_MAX_TTL, user: int = 0) -> None:
    """Starts the server twice, with CONFIG REWRITE between. A module that is named twice stops the second start."""
    for _ in range(2):
        with container.started(command, user):
            assert container.modules().count("lock") == 1
            assert container.max_ttl() == max_ttl
            assert container.call("CONFIG", "REWRITE") == "OK"


def test_without_arguments_it_keeps_locks_and_its_role(container: Container) -> None:
    command = container.entrypoint + container.default_arguments

    with container.started(command):
        assert container.setting("appendfsync") == "always"
        assert "127.0.0.1" not in container.setting("bind"), "a published port would reach nothing"
        assert "protected-mode" not in (container.root / "etc/redislock/redis.conf").read_text()
        token = container.call("LOCK.ACQUIRE", "k", "anna", LONG)

        # Sentinel sends these two at a failover.
        assert container.call("REPLICAOF", "127.0.0.1", 1) == "OK"
        assert container.call("CONFIG", "REWRITE") == "OK"

    assert {file.stat().st_uid for file in (container.root / "data").iterdir()} == {999}, "the server ran as root"

    with container.started(command):
        assert {"lock", "bundled"} <= set(container.modules())
        assert container.setting("replicaof") == "127.0.0.1 1"

        container.call("REPLICAOF", "NO", "ONE")
        assert container.call("LOCK.RENEW", "k", "anna", LONG) == token


@pytest.mark.parametrize(
    "arguments",
    [
        ["--lock.max-ttl", "5000"],
        ["/etc/redislock/redis.conf", "--lock.max-ttl", "5000"],
        ["--loadmodule", MODULE, "max-ttl", "5000", "--save", ""],
    ],
    ids=["an option", "the configuration and an option", "the module as an option"],
)
def test_arguments_keep_the_module(container: Container, arguments: list[str]) -> None:
    assert_loads_once(container, container.entrypoint + arguments, max_ttl=5000)


def test_a_chart_replaces_the_entry_point_the_configuration_and_the_user(container: Container) -> None:
    container.write("/data/chart.conf", "maxclients 77")

    assert_loads_once(container, ["/usr/local/bin/redis-server", "/data/chart.conf"], user=1000)


def test_a_configuration_names_a_copy_of_the_module(container: Container) -> None:
    container.run("cp", MODULE, "/tmp/libredislock.so")
    container.write("/data/own.conf", '  LoadModule "/tmp/libredislock.so" max-ttl 5000\n')

    assert_loads_once(container, [*container.entrypoint, "/data/own.conf"], max_ttl=5000)


def test_an_included_file_names_the_module(container: Container) -> None:
    container.write("/data/own.conf", "include /data/first.conf\n")
    container.write("/data/first.conf", 'include "/data/second part.conf"')
    container.write("/data/second part.conf", f"loadmodule {MODULE} max-ttl 5000")

    assert_loads_once(container, [*container.entrypoint, "/data/own.conf"], max_ttl=5000)


def test_the_configuration_comes_on_standard_input(container: Container) -> None:
    command = ["sh", "-c", f"echo loadmodule {MODULE} max-ttl 5000 | docker-entrypoint.sh redis-server -"]

    assert_loads_once(container, command, max_ttl=5000)


def test_the_delayed_command_of_a_cluster_node_starts_the_server(container: Container) -> None:
    [block] = re.findall(
        r"# The command of a cluster node\n(.*?)```", (ROOT / "docs/containers.md").read_text(), re.DOTALL
    )
    [delay] = re.findall(r"^RestartSec=(\d+)$", (ROOT / "packaging/systemd-cluster.conf").read_text(), re.MULTILINE)
    *shell, script = yaml.safe_load(block)["command"]
    assert script.startswith(f"sleep {delay} && ")

    with container.started([*container.entrypoint, *shell, script.replace(f"sleep {delay}", "sleep 0")]):
        assert container.modules().count("lock") == 1

    assert {file.stat().st_uid for file in (container.root / "data").iterdir()} == {SERVER_USER}


def test_the_module_can_be_left_out(container: Container) -> None:
    with container.started(["env", "REDISLOCK_AUTOLOAD=no", *container.entrypoint, *container.default_arguments]):
        assert "bundled" in container.modules()
        assert "lock" not in container.modules()


def test_it_starts_on_a_new_volume_and_again_beside_its_lease_file(container: Container) -> None:
    """A new volume belongs to root. Beside the lease file, the entry point of redis:8 corrects no owner."""
    shutil.chown(container.root / "data", 0, 0)
    (container.root / "data").chmod(0o755)
    command = container.entrypoint + container.default_arguments

    with container.started(command):
        token = container.call("LOCK.ACQUIRE", "k", "anna", LONG)
        assert token.isdigit()

    assert (container.root / "data/.redislock-6379.leases").exists()

    with container.started(command):
        assert "lock_lease_file:ok" in container.call("INFO", "lock")
        assert container.call("LOCK.RENEW", "k", "anna", LONG) == token


def test_with_a_read_only_root_a_long_lease_survives_a_crash(container: Container) -> None:
    container.make_read_only("/data")
    command = [*container.entrypoint, "--appendonly", "no"]

    with container.started(command):
        assert "Read-only file system" in container.call("CONFIG", "REWRITE")
        token = container.call("LOCK.ACQUIRE", "k", "anna", LONG)
        wait_until("the lease is on disk", lambda: any(b"anna" in it.read_bytes() for it in data_of(container)))

    with container.started(command):
        assert container.call("LOCK.ACQUIRE", "other", "ben", LONG).startswith("QUARANTINE")
        assert container.call("LOCK.RENEW", "k", "anna", LONG, "RECLAIM", token) == token


def data_of(container: Container) -> Iterator[Path]:
    return (container.root / "data").iterdir()


def test_without_a_writable_folder_it_grants_after_a_quarantine(container: Container) -> None:
    container.make_read_only()

    with container.started([*container.entrypoint, "--appendonly", "no", "--save", ""]):
        assert container.call("SET", "customer", 1) == "OK"
        assert container.call("LOCK.ACQUIRE", "k", "anna", LONG).startswith("QUARANTINE")

        assert container.call("LOCK.QUARANTINE", "END") == "1"
        assert container.call("LOCK.ACQUIRE", "k", "anna", LONG).isdigit()


def save_a_customer(container: Container, options: list[str]) -> None:
    """Leaves an RDB file and no append-only file, as the official image does."""
    official = next((container.root / "usr/local/libexec/redislock").glob("*-server")).relative_to(container.root)

    with container.started([f"/{official}", *options], user=SERVER_USER):
        assert container.call("SET", "customer", 1) == "OK"
        assert container.call("SAVE") == "OK"


@pytest.mark.parametrize(
    "options",
    [[], ["--dir", "/data/other folder", "--dbfilename", "shop.rdb", "--appendfilename", "shop.aof"]],
    ids=["the usual files", "other names"],
)
def test_it_refuses_to_erase_a_dump_and_its_advice_keeps_the_data(container: Container, options: list[str]) -> None:
    (container.root / "data/other folder").mkdir()
    shutil.chown(container.root / "data/other folder", SERVER_USER)
    save_a_customer(container, options)
    command = container.entrypoint + container.default_arguments + options

    advice = container.refusal(command)
    (option,) = re.findall(r"with the option: (.*)", advice)
    (order,) = re.findall(r"Send: (.*)", advice)
    awaited = set(re.findall(r"aof_\w+:\w+", advice))

    with container.started(command + option.split()):
        assert container.call(*order.split()) == "OK"
        wait_until("the file is written", lambda: awaited <= set(container.call("INFO", "persistence").split()))

    with container.started(command):
        assert container.setting("appendonly") == "yes"
        assert container.call("GET", "customer") == "1"


def test_it_refuses_every_start_that_would_ignore_the_dump_unasked(container: Container) -> None:
    save_a_customer(container, [])
    container.write("/data/more.conf", "maxclients 77\n")
    # A first rewrite that was interrupted leaves this folder without a manifest.
    (container.root / "data/appendonlydir").mkdir()

    for arguments in [
        ["/etc/redislock/redis.conf"],
        ["--include", "/data/more.conf", "--appendfsync", "everysec"],
        ["--replicaof", "127.0.0.1", "1", "--slaveof", "NO", "ONE"],
        ["--cluster-enabled", "yes"],
        ["--dir", "/", "--dir", "data"],
    ]:
        assert "would erase the data in /data/dump.rdb" in container.refusal(container.entrypoint + arguments)


def test_the_module_protects_the_dump_from_an_option(container: Container) -> None:
    save_a_customer(container, [])

    assert "CONFIG SET appendonly yes" in container.refusal([*container.entrypoint, "--appendonly", "yes"])

    with container.started([*container.entrypoint, "--appendonly", "no"]):
        assert container.call("GET", "customer") == "1"


def test_it_starts_beside_a_dump_that_is_not_in_danger(container: Container) -> None:
    save_a_customer(container, [])
    container.write("/data/off.conf", "AppendOnly no\n")
    container.write("/data/own.conf", "")

    def finds_the_customer(*arguments: str) -> bool:
        with container.started([*container.entrypoint, *arguments]):
            found = container.call("GET", "customer") == "1"

        # The next start must not pass just because this one has written an append-only file.
        shutil.rmtree(container.root / "data/appendonlydir", ignore_errors=True)
        (container.root / "data/appendonly.aof").unlink(missing_ok=True)
        return found

    assert finds_the_customer("--include", "/data/off.conf")
    assert finds_the_customer("/data/own.conf")
    assert not finds_the_customer("--replicaof", "127.0.0.1", "1")
    assert not finds_the_customer("--dir", "/tmp")
    assert not finds_the_customer("--dbfilename", "other.rdb")

    # The append-only file of Redis 6.2, which later servers also load.
    container.write("/data/appendonly.aof", encode("SET", "customer", 1).decode())
    assert finds_the_customer("--maxclients", "77")

    # As after CONFIG SET and CONFIG REWRITE.
    default = container.root / "etc/redislock/redis.conf"
    default.write_text(default.read_text().replace("\nappendonly yes", "\nappendonly no"))
    assert finds_the_customer("--maxclients", "77")


def test_a_replica_in_a_cluster_starts_beside_a_dump(container: Container) -> None:
    save_a_customer(container, [])
    primary, replica = "a" * 40, "b" * 40
    container.write(
        "/data/nodes.conf",
        f"{primary} 127.0.0.1:1@10001 master - 0 0 1 connected 0-16383\n"
        f"{replica} 127.0.0.1:6379@16379 myself,slave {primary} 0 0 1 connected\n"
        "vars currentEpoch 1 lastVoteEpoch 0\n",
    )

    with container.started([*container.entrypoint, "--cluster-enabled", "yes"]):
        assert container.call("ROLE").startswith("slave")


def test_it_has_the_scripts_of_the_manifest(container: Container) -> None:
    named = re.findall(r"/usr/share/redislock/[\w.-]+", (ROOT / "packaging/kubernetes.yaml").read_text())

    for script in {*named, "/usr/share/redislock/start-wait.sh"}:
        assert "usage:" in container.run("sh", "-c", f"REDISLOCK_TLS=no REDISCLI_AUTH=a {script} 2>&1 || true")


def test_sentinel_and_the_tools_still_work(container: Container) -> None:
    (sentinel,) = (container.root / "usr/local/bin").glob("*-sentinel")
    (check,) = (container.root / "usr/local/bin").glob("*-check-rdb")
    container.write("/data/sentinel.conf", "port 6379\n")

    for command in [[sentinel.name, "/data/sentinel.conf"], ["redis-server", "/data/sentinel.conf", "--sentinel"]]:
        with container.started(container.entrypoint + command):
            assert container.call("ROLE").startswith("sentinel")

    assert " v=" in container.run("redis-server", "--version")
    assert "Usage" in container.run("sh", "-c", f"{check.name} 2>&1 || true")
    assert "not ready" in container.run("sh", "-c", "REDISLOCK_CLI=true /usr/share/redislock/ready-probe.sh || true")


def test_the_init_container_of_the_manual_copies_the_module(store: Store, modules_image: str, tmp_path: Path) -> None:
    pod = yaml.safe_load((ROOT / "docs/examples/init-container.yaml").read_text())
    (init,), (server,) = pod["initContainers"], pod["containers"]
    (mount,) = init["volumeMounts"]
    assert mount in server["volumeMounts"]

    volume = tmp_path / "volume"
    volume.mkdir()
    volume.chmod(0o777)
    container = Container(store, modules_image)
    store.buildah("run", "--volume", f"{volume}:{mount['mountPath']}", container.name, "--", *init["command"])

    assert (container.root / "usr/lib/redislock/musl/libredislock.so").is_file()
    arguments = [word.replace(mount["mountPath"], str(volume)) for word in server["args"]]
    with serve(NATIVE_SERVER, tmp_path, arguments) as address:
        assert address.call("LOCK.ACQUIRE", "k", "anna", LONG) > 0
