"""The packages of the clients in target/dist install outside the checkout. Their own tests cover what they do."""

import sys
import zipfile
from pathlib import Path

import pytest
from support import DIST, NATIVE_SERVER, VERSION, output, serve

from kit.paths import MODULE as NATIVE_MODULE


def test_the_wheel_takes_a_lock(tmp_path: Path) -> None:
    output(sys.executable, "-m", "venv", tmp_path / "python")
    output(tmp_path / "python/bin/pip", "install", DIST / f"redislock-{VERSION}-py3-none-any.whl")

    with serve(NATIVE_SERVER, tmp_path, ["--loadmodule", NATIVE_MODULE]) as server:
        client = f"redislock.Redis({server.host!r}, {server.port})"
        program = f"import redislock\nwith {client}.lock('k') as lock: print(lock.fence)"

        assert int(output(tmp_path / "python/bin/python", "-c", program, cwd=tmp_path)) > 0


def test_the_npm_package_can_be_imported_and_required(tmp_path: Path) -> None:
    (tmp_path / "package.json").write_text("{}")
    output("npm", "install", "--no-audit", "--no-fund", DIST / f"redislock-client-{VERSION}.tgz", cwd=tmp_path)

    for load in ["import('redislock-client')", "Promise.resolve(require('redislock-client'))"]:
        program = f"{load}.then((exports) => console.log(typeof exports.Locks))"
        assert output("node", "-e", program, cwd=tmp_path) == "function"


@pytest.mark.parametrize("artifact", ["redislock-client", "redislock-spring"])
def test_a_jar_has_its_classes_and_its_pom(artifact: str) -> None:
    with zipfile.ZipFile(DIST / f"{artifact}-{VERSION}.jar") as jar:
        assert any(name.endswith(".class") for name in jar.namelist())
        assert (
            jar.read(f"META-INF/maven/redislock/{artifact}/pom.xml")
            == (DIST / f"{artifact}-{VERSION}.pom").read_bytes()
        )
