"""`make release` names a missing libclang before it compiles anything, and refuses no machine that can build."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT

# In a mount namespace of its own, this hides the machine's libclang.
HIDE_LIBCLANG = r"find /usr/lib* /usr/local -type f -name 'libclang*.so*' -exec mount --bind /dev/null {} \;"


class Build:
    """`make release`, with a `cargo` that only says that it was called, and a libclang in a folder of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.environment = {
            "PATH": f"{folder}/bin:{os.defpath}",
            "CARGO_HOME": str(folder),
            "CARGO_TARGET_DIR": str(folder / "target"),
        }

        self.add_file("llvm/lib/libclang.so.18.1")
        self.add_file("bin/cargo", "#!/bin/sh\necho compiling")
        self.add_file("llvm/bin/llvm-config", f"#!/bin/sh\necho {shlex.quote(str(folder / 'llvm'))}")

    def add_file(self, name: str, text: str = "") -> None:
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def run(self, preparation: str = HIDE_LIBCLANG) -> subprocess.CompletedProcess[str]:
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", f"{preparation}; make release"]

        return subprocess.run(command, cwd=ROOT, env=self.environment, capture_output=True, text=True, timeout=300)


@pytest.fixture
def build(tmp_path: Path) -> Build:
    return Build(tmp_path)


def assert_compiles(result: subprocess.CompletedProcess[str]) -> None:
    assert result.returncode == 0, result.stderr
    assert "compiling" in result.stdout


def assert_refuses(result: subprocess.CompletedProcess[str], advice: str) -> None:
    assert result.returncode != 0
    assert result.stdout == ""

    [line] = [line for line in result.stderr.splitlines() if not line.startswith("make: ")]
    assert line.startswith("libclang is missing")
    assert advice in line


def test_a_missing_libclang_is_named_before_anything_is_compiled(build: Build) -> None:
    assert_refuses(build.run(), "libclang-dev")
    assert_compiles(build.run(preparation="true"))


def test_a_wrong_libclang_path_is_named(build: Build) -> None:
    build.add_file("other/libclang-cpp.so.18")
    build.environment["LIBCLANG_PATH"] = str(build.folder / "other")

    assert_refuses(build.run(preparation="true"), str(build.folder / "other"))


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("LIBCLANG_PATH", "{}/llvm/lib"),
        ("LIBCLANG_PATH", "{}/llvm/lib/libclang.so.18.1"),
        ("LD_LIBRARY_PATH", "/nowhere:{}/llvm/lib"),
        ("LIBRARY_PATH", "{}/llvm/lib"),
        ("LLVM_CONFIG_PATH", "{}/llvm/bin/llvm-config"),
        ("CARGO", "{}/bin/cargo"),
    ],
)
def test_a_variable_can_lead_to_libclang(build: Build, variable: str, value: str) -> None:
    build.environment[variable] = value.format(build.folder)

    assert_compiles(build.run())


def test_the_configuration_of_cargo_can_lead_to_libclang(build: Build) -> None:
    build.add_file("config.toml", f'[env]\nLIBCLANG_PATH = "{build.folder}/llvm/lib"')

    assert_compiles(build.run())


def test_bindings_that_are_built_already_need_no_libclang(build: Build) -> None:
    build.add_file("target/release/build/redislock-0123/out/redislock.rs")

    assert_compiles(build.run())
