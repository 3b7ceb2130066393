"""`make release` names a missing libclang or its headers before it compiles, and refuses no machine that can build."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT

# In a mount namespace of its own, this hides the machine's libclang.
HIDE_LIBCLANG = r"find /usr/lib* /usr/local -type f -name 'libclang*.so*' -exec mount --bind /dev/null {} \;"
HIDE_CLANG = r"find /usr/bin /usr/lib/llvm-*/bin -type f -name 'clang*' -exec mount --bind /dev/null {} \;"

# The files of Debian's packages. Their version is newer than that of the machine's own libclang.
LIBRARY = "usr/lib/x86_64-linux-gnu/libclang-98.so.1"
HEADER = "usr/lib/llvm-98/lib/clang/98/include/stddef.h"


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

    def run(self, preparation: str = HIDE_LIBCLANG, script: str = "make release") -> subprocess.CompletedProcess[str]:
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", f"{preparation}; {script}"]

        return subprocess.run(command, cwd=ROOT, env=self.environment, capture_output=True, text=True, timeout=300)

    def run_with(self, *files: str, script: str = "make release") -> subprocess.CompletedProcess[str]:
        """Adds files, of which those below `usr/lib` appear in /usr/lib, and runs without the machine's clang."""
        for name in files:
            self.add_file(name)

        layers = shlex.quote(f"lowerdir={self.folder}/usr/lib:/usr/lib")
        return self.run(f"mount -t overlay -o {layers} overlay /usr/lib || exit; {HIDE_CLANG}", script)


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
    build.add_file("target/release/build/redislock/0123/out/redislock.rs")

    assert_compiles(build.run())


def test_missing_headers_are_named_before_anything_is_compiled(build: Build) -> None:
    assert_refuses(build.run_with(LIBRARY), "libclang-common-98-dev")
    assert_compiles(build.run_with(LIBRARY, HEADER))


def test_missing_headers_are_named_if_libclang_path_leads_to_the_library(build: Build) -> None:
    build.environment["LIBCLANG_PATH"] = f"/{LIBRARY}"

    assert_refuses(build.run_with(LIBRARY), "libclang-common-98-dev")
    assert_compiles(build.run_with(LIBRARY, HEADER))


def test_only_the_newest_of_several_versions_needs_its_headers(build: Build) -> None:
    assert_compiles(build.run_with(LIBRARY, HEADER, LIBRARY.replace("98", "97")))
    assert_refuses(build.run_with(LIBRARY, HEADER, LIBRARY.replace("98", "100")), "libclang-common-100-dev")


def test_the_setup_installs_the_package_that_is_missing(build: Build) -> None:
    build.add_file("bin/rustc", "#!/bin/sh\necho rustc 99.0.0")
    build.add_file("bin/apt-get", '#!/bin/sh\necho "$*"')
    setup = "scripts/setup.sh build </dev/null"

    assert build.run(script=setup).stdout.endswith("--no-install-recommends libclang-dev\n")
    assert build.run_with(LIBRARY, script=setup).stdout.endswith("--no-install-recommends libclang-common-98-dev\n")

    complete = build.run_with(LIBRARY, HEADER, script=setup)
    assert (complete.returncode, complete.stdout) == (0, "")


@pytest.mark.parametrize("library", ["usr/lib/libclang.so.99.1", "usr/lib/llvm99/lib/libclang.so.99.1"])
def test_the_headers_of_other_distributions_are_not_checked(build: Build, library: str) -> None:
    assert_compiles(build.run_with(library))


def test_libclang_path_can_lead_away_from_a_library_without_headers(build: Build) -> None:
    build.environment["LIBCLANG_PATH"] = str(build.folder / "llvm/lib")

    assert_compiles(build.run_with(LIBRARY))


@pytest.mark.parametrize("program", ["bin/clang", "bin/clang-18"])
def test_a_clang_program_can_lead_to_headers(build: Build, program: str) -> None:
    assert_compiles(build.run_with(LIBRARY, program))


@pytest.mark.parametrize(
    "variable",
    [
        "BINDGEN_EXTRA_CLANG_ARGS",
        "BINDGEN_EXTRA_CLANG_ARGS_x86_64_unknown_linux_gnu",
        "CLANG_PATH",
        "CPATH",
        "C_INCLUDE_PATH",
    ],
)
def test_a_variable_can_lead_to_headers(build: Build, variable: str) -> None:
    build.environment[variable] = str(build.folder / "llvm")

    assert_compiles(build.run_with(LIBRARY))


def test_the_configuration_of_cargo_can_lead_to_headers(build: Build) -> None:
    build.add_file("config.toml", f'[env]\nBINDGEN_EXTRA_CLANG_ARGS = "-I{build.folder}/llvm/include"')

    assert_compiles(build.run_with(LIBRARY))


def test_built_bindings_are_found_in_a_folder_with_a_space(build: Build) -> None:
    build.environment["CARGO_TARGET_DIR"] = str(build.folder / "target copy")

    # Split at its space, the path would begin with this folder.
    (build.folder / "target").mkdir()
    assert_refuses(build.run(), "libclang-dev")

    build.add_file("target copy/release/build/redislock/0123/out/redislock.rs")
    assert_compiles(build.run())
