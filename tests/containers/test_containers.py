"""The Dockerfile and the manifest of docs/containers.md. A temporary folder stands for a container's files."""

import contextlib
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import dockerfile
import kubernetes_validate
import pytest
import redis
import yaml

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", ROOT / "target/servers")).resolve()
MODULE = Path(os.environ.get("REDISLOCK_MODULE", TARGET / "release/libredislock.so")).resolve()
VERSIONS = os.environ.get("REDISLOCK_SERVERS", "default").split(",")

STEPS = dockerfile.parse_file(str(ROOT / "Dockerfile"))
(MANIFEST,) = map(
    yaml.safe_load, re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/containers.md").read_text(), re.DOTALL)
)


def steps(instruction: str) -> list[tuple[str, ...]]:
    return [step.value for step in STEPS if step.cmd == instruction]


def relative(text: str) -> str:
    """Makes absolute paths start at the current folder."""
    return re.sub(r"(?<!\S)/", "./", text)


def copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


@pytest.fixture(autouse=True)
def image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Puts the image's files into the current folder. The module under test stands for the one that cargo builds."""
    monkeypatch.chdir(tmp_path)
    source = Path(relative(steps("WORKDIR")[0][0]))
    copy(MODULE, source / "target/release/libredislock.so")
    shutil.copy(ROOT / "redis.conf.example", source)
    (configure,) = [command for (command,) in steps("RUN") if "redis.conf" in command]
    subprocess.run(["sh", "-c", configure], cwd=source, check=True)
    for step in STEPS:
        if "--from=build" in step.flags:
            copy(*(Path(relative(path)) for path in step.value))


@contextlib.contextmanager
def serve(version: str, arguments: list[str]) -> Iterator[redis.Redis]:
    """A server that listens only on a socket in the current folder, and is killed at the end."""
    process = subprocess.Popen(
        [SERVERS / version / "redis-server", *arguments, "--port", "0", "--unixsocket", "socket"]
    )
    try:
        with redis.Redis(unix_socket_path="socket", decode_responses=True, socket_timeout=60, retry=None) as client:
            end = time.monotonic() + 60
            while True:
                with contextlib.suppress(redis.ConnectionError):
                    client.ping()
                    break
                assert process.poll() is None, f"{version} does not start"
                assert time.monotonic() < end, f"{version} does not answer"
                time.sleep(0.02)
            yield client
    finally:
        process.kill()
        process.wait()


def assert_keeps_locks(version: str, arguments: list[str]) -> None:
    with serve(version, arguments) as client:
        assert client.config_get("appendfsync") == {"appendfsync": "always"}
        assert "127.0.0.1" not in client.config_get("bind")["bind"], "a published port would reach nothing"
        token = client.execute_command("LOCK.ACQUIRE", "k", "anna", 600_000)
        assert token > 0
    with serve(version, arguments) as client:
        assert client.execute_command("LOCK.RENEW", "k", "anna", 600_000) == token


def test_docker_knows_all_instructions() -> None:
    assert {step.cmd.lower() for step in STEPS} <= set(dockerfile.all_cmds())
    for (command,) in steps("RUN"):
        subprocess.run(["sh", "-n", "-c", command], check=True)


def test_the_manifest_fits_the_schema() -> None:
    kubernetes_validate.validate(MANIFEST, "1.37", strict=True)


@pytest.mark.parametrize("version", VERSIONS)
def test_the_image_keeps_locks(version: str) -> None:
    ((path,),) = steps("CMD")
    settings = Path(relative(path))
    settings.write_text(relative(settings.read_text()))
    assert "protected-mode" not in settings.read_text()
    assert_keeps_locks(version, [str(settings)])


@pytest.mark.parametrize("version", VERSIONS)
def test_the_pod_keeps_locks(version: str) -> None:
    pod = MANIFEST["spec"]["template"]["spec"]
    (init,), (server,) = pod["initContainers"], pod["containers"]
    (mount,) = init["volumeMounts"]
    assert mount in server["volumeMounts"]
    Path(relative(mount["mountPath"])).mkdir()
    subprocess.run([relative(word) for word in init["command"]], check=True)
    assert_keeps_locks(version, [relative(word) for word in server["args"]])
