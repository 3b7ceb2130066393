"""The server's image, as a layer above this machine's /usr. test_images.py builds the real one."""

import shutil
import subprocess
from pathlib import Path

from kit.paths import SERVERS, VERSIONS, server_program

from .dns import RESOLV_CONF
from .system import run


def build(folder: Path, packaging: Path, module: Path) -> Path:
    """Returns a root folder with these scripts and this module."""
    layer = folder / "layer"
    root = folder / "root"
    _fill_layer(layer, packaging, module)

    servers = root / SERVERS.relative_to("/")
    servers.mkdir(parents=True)
    for name in ["usr", "etc", "dev", "proc", "tmp", "data", "config", "tls"]:
        (root / name).mkdir(exist_ok=True)
    for name in ["bin", "sbin", "lib", "lib64"]:
        (root / name).symlink_to(f"usr/{name}")

    shutil.copytree("/etc/alternatives", root / "etc/alternatives", symlinks=True)
    shutil.copy("/etc/ld.so.cache", root / "etc")
    (root / "etc/resolv.conf").write_text(RESOLV_CONF)
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    (root / "etc/hosts").touch()

    run("mount", "-t", "overlay", "-o", f"lowerdir={layer}:/usr", "none", root / "usr")
    run("mount", "--bind", "/dev", root / "dev")
    return root


def _fill_layer(layer: Path, packaging: Path, module: Path) -> None:
    for name in ["bin", "local/bin", "local/libexec/redislock", "lib/redis/modules"]:
        (layer / name).mkdir(parents=True)

    shutil.copytree(packaging, layer / "share/redislock")
    shutil.copy(packaging / "server.sh", layer / "local/bin/redis-server")
    shutil.copy(module, layer / "lib/redis/modules/libredislock.so")
    run("chmod", "-R", "755", layer)

    server = server_program(VERSIONS[0])
    (layer / "local/libexec/redislock/redis-server").symlink_to(server)

    client = server.resolve().with_name("redis-cli")
    if client.exists():
        (layer / "local/bin/redis-cli").symlink_to(client)

    # The official images have the tools of Debian or those of BusyBox, so each family is tested with one kind.
    if VERSIONS[0].startswith("valkey"):
        tools = subprocess.check_output(["busybox", "--list"], text=True).split()
        for tool in set(tools) - {"busybox", "setpriv"}:
            (layer / "bin" / tool).symlink_to("busybox")
