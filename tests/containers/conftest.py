"""The images and the group that several tests use."""

import os
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from images import ARCHITECTURE, Store, add_busybox
from loopback import Group
from support import VERSION, output

from kit.paths import MODULE


@pytest.fixture
def group() -> Iterator[Group]:
    with ExitStack() as cleanup:
        yield Group(cleanup)


@pytest.fixture(scope="session")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    folder = tmp_path_factory.mktemp("store")
    store = Store(folder)

    with store.stand_in("docker.io/library/busybox:stable") as root:
        add_busybox(root)

    yield store
    shutil.rmtree(folder)


@pytest.fixture(scope="session")
def archives(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with the archives of a release. Without one, the module under test stands in for both builds."""
    if "REDISLOCK_ARCHIVES" in os.environ:
        return Path(os.environ["REDISLOCK_ARCHIVES"]).resolve()

    folder = tmp_path_factory.mktemp("archives")
    module = tmp_path_factory.mktemp("module") / "libredislock.so"
    output("strip", "-o", module, MODULE)

    for libc in ["glibc", "musl"]:
        name = f"redislock-{VERSION}-linux-{ARCHITECTURE}-{libc}"
        with tarfile.open(folder / f"{name}.tar.gz", "w:gz", compresslevel=1) as archive:
            archive.add(module, f"{name}/libredislock.so")
            archive.add("LICENSE-MIT", f"{name}/LICENSE-MIT")

    return folder


@pytest.fixture(scope="session")
def modules_image(store: Store, archives: Path) -> str:
    name = "localhost/modules"
    store.buildah("build", "--pull-never", "--tag", name, "--file", "packaging/modules.Dockerfile", archives)
    return name
