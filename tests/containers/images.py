"""Builds and runs images with buildah. It needs no engine and no registry: the base images are stand-ins."""

import contextlib
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support import output, wait_until

from kit.paths import ROOT
from kit.server import READY

HERE = Path(__file__).parent
ARCHITECTURE = output("dpkg", "--print-architecture")
SERVER_USER = 999


def copy(source: Path | str, root: Path, path: str) -> None:
    target = root / path.lstrip("/")
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def install(program: Path | str, root: Path, path: str) -> None:
    """Copies a program of this machine, and the libraries that it needs."""
    source = Path(shutil.which(program) or program).resolve()
    copy(source, root, path)

    needed = subprocess.run(["ldd", source], capture_output=True, text=True).stdout
    for library in re.findall(r"(/\S+) \(0x", needed):
        is_loader = Path(library).name.startswith("ld-linux")
        copy(library, root, library if is_loader else f"/lib/{Path(library).name}")


def add_busybox(root: Path) -> None:
    install("busybox", root, "/bin/busybox")
    for name in set(output("busybox", "--list").split()) - {"busybox"}:
        (root / "bin" / name).symlink_to("busybox")

    for folder in ["etc", "tmp", "data"]:
        (root / folder).mkdir()
    (root / "tmp").chmod(0o1777)


def add_server(root: Path, family: str, server: Path) -> None:
    """Lays out a server as its official image does."""
    install(server, root, f"/usr/local/bin/{family}-server")
    for name in {f"{family}-sentinel", f"{family}-check-rdb", "redis-server"} - {f"{family}-server"}:
        (root / "usr/local/bin" / name).symlink_to(f"{family}-server")

    install("setpriv", root, "/usr/bin/setpriv")
    copy(HERE / "entrypoint.sh", root, "/usr/local/bin/docker-entrypoint.sh")
    (root / "etc/passwd").write_text(f"root:x:0:0::/:\n{family}:x:{SERVER_USER}:{SERVER_USER}::/:\n")
    (root / "etc/group").write_text(f"root:x:0:\n{family}:x:{SERVER_USER}:\n")
    shutil.chown(root / "data", SERVER_USER, 0)
    (root / "data").chmod(0o775)

    modules = root / "usr/local/lib/redis/modules"
    modules.mkdir(parents=True)
    output("cc", "-shared", "-fPIC", "-nostdlib", "-o", modules / "bundled.so", HERE / "bundled.c")


class Store:
    """Images and containers in a folder of their own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        settings = folder / "storage.conf"
        settings.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{folder}/graph"\nrunroot = "{folder}/run"\n')

        # The start of a command that works on this store.
        self.env = ["env", f"CONTAINERS_STORAGE_CONF={settings}", "BUILDAH_ISOLATION=chroot"]

    def buildah(self, *arguments: str | Path) -> str:
        return output(*self.env, "buildah", *arguments, cwd=ROOT)

    @contextlib.contextmanager
    def stand_in(self, name: str, family: str | None = None) -> Iterator[Path]:
        """Makes an image of the files that the block puts into the folder. With a family, it starts that server."""
        container = self.buildah("from", "scratch")
        root = Path(self.buildah("mount", container))
        root.chmod(0o755)
        yield root

        settings = ["--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
        if family:
            settings += ["--env", f"FAMILY={family}", "--workingdir", "/data"]
            settings += ["--entrypoint", '["docker-entrypoint.sh"]', "--cmd", f"{family}-server"]

        self.buildah("config", *settings, container)
        self.buildah("commit", "--quiet", "--rm", container, name)

    def build(self, tag: str, *options: str | Path, **arguments: str) -> None:
        # buildah 1.28 ignores the Dockerfile's defaults when it chooses the stages to build.
        defaults = {"SYSTEM": "debian", "MODULES": "source"}
        values = [f"--build-arg={name}={value}" for name, value in (defaults | arguments).items()]
        self.buildah("build", "--pull-never", "--tag", tag, *values, *options, ".")


class Container:
    """A container, whose files outlast a restart. It has a network of its own, so its server keeps the usual port."""

    def __init__(self, store: Store, image: str) -> None:
        self.store = store
        self.name = store.buildah("from", "--pull-never", image)
        self.root = Path(store.buildah("mount", self.name))

        settings = json.loads(store.buildah("inspect", "--type", "image", image))["OCIv1"]["config"]
        self.entrypoint: list[str] = settings.get("Entrypoint", [])
        self.default_arguments: list[str] = settings.get("Cmd", [])
        self.process: subprocess.Popen[bytes] | None = None
        self._options: list[str] = []
        self._prefix: list[str] = []

    def make_read_only(self, *volumes: str) -> None:
        """Lets later servers write only to these folders, as `docker run --read-only` does."""
        mounts = [f"mount -o bind {volume} {volume}" for volume in volumes]
        script = " && ".join([*mounts, "mount -o remount,bind,ro /", 'cd "$PWD"', 'exec "$@"'])

        self._options = ["--cap-add", "CAP_SYS_ADMIN"]
        self._prefix = ["sh", "-c", script, "sh"]

    def run(self, *command: str) -> str:
        return self.store.buildah("run", self.name, "--", *command)

    def write(self, path: str, text: str) -> None:
        """Writes a file that the server may replace."""
        file = self.root / path.lstrip("/")
        file.write_text(text)
        shutil.chown(file, SERVER_USER)

    def _isolated(self, command: list[str], user: int = 0) -> list[str]:
        isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        with_loopback = ["sh", "-c", 'busybox ip link set lo up && exec "$@"', "sh"]
        run = [*self.store.env, "buildah", "run", *self._options, "--user", str(user), self.name, "--"]

        return [*isolated, *with_loopback, *run, *self._prefix, *command]

    def refusal(self, command: list[str]) -> str:
        """Returns the output of a server that must fail to start."""
        lines = []

        with subprocess.Popen(
            self._isolated(command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            assert process.stdout
            for line in process.stdout:
                lines.append(line)
                if READY.search(line):
                    process.kill()
                    raise AssertionError(f"{command} has started")

        assert process.returncode != 0
        return "".join(lines)

    @contextlib.contextmanager
    def started(self, command: list[str], user: int = 0) -> Iterator[None]:
        """Runs a server until the block ends, and then kills it."""
        self.process = process = subprocess.Popen(self._isolated(command, user), stdin=subprocess.DEVNULL)

        def answers() -> bool:
            assert process.poll() is None, f"{command} has ended"
            return self.is_isolated() and self.call("PING") == "PONG"

        try:
            wait_until("the server answers", answers)
            yield
        finally:
            process.kill()
            process.wait()

    def network(self) -> Path:
        assert self.process
        return Path(f"/proc/{self.process.pid}/ns/net")

    def is_isolated(self) -> bool:
        """Until then, the usual port would be that of this machine."""
        return self.network().readlink() != Path("/proc/self/ns/net").readlink()

    def call(self, *command: object) -> str:
        client = ["nsenter", f"--net={self.network()}", "redis-cli", *map(str, command)]
        return subprocess.run(client, capture_output=True, text=True).stdout.strip()

    def setting(self, name: str) -> str:
        return self.call("CONFIG", "GET", name).removeprefix(name).strip()

    def modules(self) -> list[str]:
        reply = self.call("INFO", "modules")
        assert "# Modules" in reply, reply
        return re.findall(r"^module:name=(\w+)", reply, re.MULTILINE)

    def max_ttl(self) -> int:
        (value,) = re.findall(r"max-ttl=(\d+)", self.call("INFO", "lock"))
        return int(value)
