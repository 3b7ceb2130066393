"""The other files of an unpacked archive."""

import os
from pathlib import Path

from foreign import MODULE, PLATFORM, RUN, SERVER
from support import VERSION, output, serve

from kit.paths import ROOT

FOLDER = MODULE.parent
TOOL = FOLDER / "redislock"
DROP_INS = {"systemd.conf", "systemd-cluster.conf"}
MONITORING = {file.name for file in (ROOT / "monitoring").iterdir()}


def test_it_has_these_files() -> None:
    programs = {"libredislock.so", "redislock", "stop-hook.sh", "ready-probe.sh", "start-wait.sh"}
    texts = {"redis.conf.example", "redislock.h", "CHANGELOG.md", "LICENSE-MIT", "LICENSE-APACHE", "LICENSE-LIBRARIES"}

    assert {file.name for file in FOLDER.iterdir()} == programs | texts | DROP_INS | MONITORING
    assert {file.name for file in FOLDER.iterdir() if os.access(file, os.X_OK)} == programs
    for library in ["\nredis-module ", "\ntokio ", "\nmusl:", "\nlibunwind:"]:
        assert library in (FOLDER / "LICENSE-LIBRARIES").read_text()


def test_the_manual_installs_its_scripts_and_monitoring_files(tmp_path: Path) -> None:
    lines = (ROOT / "docs/setup.md").read_text().splitlines()
    commands = [line.removeprefix("sudo ") for line in lines if line.startswith("sudo install ")]

    output("sh", "-ec", "\n".join(commands).replace(" /usr/", f" {tmp_path}/"), cwd=FOLDER)

    installed = {file.name for file in (tmp_path / "share/redislock").iterdir()}
    assert installed == {"stop-hook.sh", "ready-probe.sh", "start-wait.sh"} | DROP_INS | MONITORING
    assert (tmp_path / "local/include/redislock.h").read_text() == (ROOT / "src/ffi/redislock.h").read_text()


def test_the_tool_needs_no_library() -> None:
    assert "Shared library" not in output("readelf", "--dynamic", TOOL)
    assert output(RUN, TOOL, "--version") == f"redislock {VERSION}"


def test_the_tool_takes_a_lock_in_a_server_with_the_example_configuration(tmp_path: Path) -> None:
    example = (FOLDER / "redis.conf.example").read_text()
    configuration = tmp_path / "redis.conf"
    configuration.write_text(example.replace("/usr/lib/redis/modules", str(FOLDER)).replace("\nport 6379", ""))

    with serve(SERVER, tmp_path, ["--include", configuration]) as server:
        tool: list[str | Path] = [RUN, TOOL, "--node", f"redis://{server.host}:{server.port}", "--node-timeout", "30s"]

        owner = output(*tool, "acquire", "--key", "job", "--ttl", "10m")
        assert server.call("TYPE", "job") == "redislock"

        output(*tool, "release", "--owner", owner, "job")
        assert server.call("EXISTS", "job") == 0
        assert output(*tool, "doctor") == ""

        # `exec` supervises processes by system calls that qemu lacks.
        if PLATFORM.startswith(output("dpkg", "--print-architecture")):
            inside = ["redis-cli", "-h", server.host, "-p", str(server.port), "TYPE", "job"]
            assert output(*tool, "exec", "--key", "job", "--ttl", "10m", "--", *inside) == "redislock"
