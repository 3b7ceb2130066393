"""The slow tests of the images, for `make dist-test`: the build from source, Alpine, and `make images`."""

import json
import shutil
from pathlib import Path

from images import ARCHITECTURE, Container, Store, add_busybox, add_server, copy
from support import LONG, NATIVE_SERVER, VERSION, output

from kit.paths import ROOT, TARGET


def assert_grants_a_lock(store: Store, image: str) -> None:
    container = Container(store, image)

    with container.started(container.entrypoint + container.default_arguments):
        assert int(container.call("LOCK.ACQUIRE", "k", "anna", LONG)) > 0


def test_make_images_needs_only_the_archives(store: Store) -> None:
    with store.stand_in("docker.io/library/redis:8", "redis") as root:
        add_busybox(root)
        add_server(root, "redis", NATIVE_SERVER)

    output(*store.env, f"ARCHITECTURES={ARCHITECTURE}", ROOT / "packaging/images.sh", "build")

    for name in ["redislock", "redislock-modules"]:
        (entry,) = json.loads(store.buildah("manifest", "inspect", f"localhost/{name}:{VERSION}"))["manifests"]
        assert entry["platform"]["architecture"] == ARCHITECTURE
    assert_grants_a_lock(store, f"localhost/redislock:{VERSION}-{ARCHITECTURE}")


def test_an_alpine_image_gets_the_module_for_musl(store: Store, modules_image: str) -> None:
    files = TARGET / f"cross/servers/{ARCHITECTURE}-musl/files"
    (musl,) = files.glob("lib/*-musl/libc.so")
    (loader,) = files.glob("lib/ld-musl-*")

    with store.stand_in("alpine-redis", "redis") as root:
        add_busybox(root)
        add_server(root, "redis", files / "redis-server")
        copy(musl, root, f"/lib/{loader.name}")
        (root / "etc/alpine-release").touch()

    store.build("alpine-locks", SERVER="alpine-redis", MODULES=modules_image)
    assert_grants_a_lock(store, "alpine-locks")


def test_the_dockerfile_compiles_the_module(store: Store, tmp_path: Path) -> None:
    with store.stand_in("docker.io/library/rust:1-slim-bookworm") as root:
        # The Dockerfile installs libclang from the same mirror.
        mirror = output("bash", "-c", ". scripts/debian.sh && debian_mirror", cwd=ROOT)
        output("mmdebstrap", "--quiet", "--variant=apt", "--include=gcc,libc6-dev", "bookworm", root, mirror)
        shutil.copytree("/etc/apt/apt.conf.d", root / "etc/apt/apt.conf.d", dirs_exist_ok=True)

        # This machine's compiler, and crates that are already here.
        for program in ["cargo", "rustc"]:
            (root / "usr/local/bin" / program).symlink_to(f"/rust/bin/{program}")
        output("cargo", "vendor", "--quiet", "--locked", tmp_path / "vendor", cwd=ROOT)
        (root / ".cargo").mkdir()
        (root / ".cargo/config.toml").write_text(
            '[source.crates-io]\nreplace-with = "vendor"\n[source.vendor]\ndirectory = "/vendor"\n'
        )

    with store.stand_in("debian-redis", "redis") as root:
        add_busybox(root)
        add_server(root, "redis", NATIVE_SERVER)
        copy(output("cc", "-print-file-name=libgcc_s.so.1"), root, "/lib/libgcc_s.so.1")

    volumes = [f"--volume={output('rustc', '--print', 'sysroot')}:/rust:ro", f"--volume={tmp_path}/vendor:/vendor:ro"]
    store.build("compiled-locks", *volumes, SERVER="debian-redis")
    assert_grants_a_lock(store, "compiled-locks")
