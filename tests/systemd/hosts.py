"""Debian hosts under systemd-nspawn, and the network between them."""

import ctypes
import os
import signal
import subprocess
import uuid
from pathlib import Path

from kit.paths import TARGET
from kit.waiting import until

TIMEOUT = 240
"""The seconds that any step may take."""

GROUP_NAMES = {"redis": "locks", "valkey": "shop"}
"""Each test runs once with the manual's name for the group, and once with another one."""

CLONE_NEWNET = 0x4000_0000
UNUSED_UNITS = ["getty.target", "timers.target", "systemd-logind.service", "ldconfig.service"]
"""They would only slow each boot."""


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


def enter_new_network() -> None:
    """Moves this thread, and all that it starts from now on, into a network that has nothing but a bridge.

    So tests that run concurrently can all use the addresses of the manual.
    """
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "can't create a network namespace")

    ip("link set lo up")
    # Otherwise the bridge borrows the hardware address of one of its ports.
    ip("link add lan address 02:00:00:00:00:64 up type bridge")
    ip("address add 10.0.0.100/24 dev lan")


class Host:
    """A machine with the packages of `family`, redis or valkey. Its disk is a layer in memory above the image.

    `group_name` is the Sentinels' name for its group.
    """

    def __init__(self, family: str, number: int, folder: Path) -> None:
        machine_id = uuid.uuid4().hex

        self.family = family
        self.group_name = GROUP_NAMES[family]
        self.address = f"10.0.0.{number}"
        self._name = f"host{number}-{machine_id[:8]}"
        self._image = TARGET / "systemd" / family
        self._root = folder / self._name / "root"
        self._cgroup = Path("/sys/fs/cgroup") / self._name
        self._nspawn: subprocess.Popen[bytes] | None = None

        self._cgroup.mkdir()
        self._mount_disk()
        self.file("/etc/machine-id").write_text(f"{machine_id}\n")
        self.file("/etc/hostname").write_text(f"host{number}\n")
        for unit in UNUSED_UNITS:
            self.file(f"/etc/systemd/system/{unit}").symlink_to("/dev/null")

        # The host configures its own address, so that it also loses it at the usual point of a shutdown.
        ip(f"netns add {self._name}")
        ip(f"link add {self._name} master lan type veth peer eth0 netns {self._name}")
        self.append("/etc/network/interfaces", f"auto eth0\niface eth0 inet static\n address {self.address}/24\n")

    def __repr__(self) -> str:
        return self.address

    def _mount_disk(self) -> None:
        folder = self._root.parent
        for name in ["root", "upper", "work"]:
            (folder / name).mkdir(parents=True)

        options = f"lowerdir={self._image},upperdir=upper,workdir=work"
        subprocess.run(["mount", "-t", "overlay", "none", "-o", options, "root"], cwd=folder, check=True)

    def _image_program(self, name: str) -> list[str]:
        """The command that runs a program of the image outside the host, with the image's libraries."""
        [linker] = self._image.glob("usr/lib/*/ld-linux-*")
        libraries = f"{linker.parent}:{linker.parent}/systemd"

        return [str(linker), "--library-path", libraries, f"{self._image}/usr/bin/{name}"]

    def _init(self) -> int:
        """The process id of the host's systemd."""
        assert self._nspawn, f"{self} is off"
        return int(Path(f"/proc/{self._nspawn.pid}/task/{self._nspawn.pid}/children").read_text())

    def _has_booted(self) -> bool:
        assert self._nspawn
        assert self._nspawn.poll() is None, "systemd-nspawn has failed"

        # D-Bus starts after basic.target, as the servers do.
        return (self._cgroup / "payload/system.slice/dbus.service").exists()

    def file(self, path: str) -> Path:
        """A file of the host, which may be off."""
        return self._root / path.lstrip("/")

    def append(self, path: str, text: str) -> None:
        with self.file(path).open("a") as file:
            file.write(text)

    def boot(self) -> None:
        """Returns when systemd takes commands. The servers may still be starting."""
        ip(f"-netns {self._name} address flush eth0")
        ip(f"link set {self._name} up")

        in_cgroup = ["sh", "-ec", f'echo $$ >{self._cgroup}/cgroup.procs; exec "$@"', "sh"]
        options = [
            "--boot",
            "--quiet",
            f"--directory={self._root}",
            f"--machine={self._name}",
            f"--network-namespace-path=/run/netns/{self._name}",
            "--capability=CAP_NET_ADMIN",
            "--console=read-only",
            # The host takes nothing from this machine, which need not run systemd.
            "--register=no",
            "--keep-unit",
            "--resolv-conf=off",
            "--timezone=off",
            "--link-journal=no",
        ]
        command = [*in_cgroup, *self._image_program("systemd-nspawn"), *options]

        self._nspawn = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        until(self._has_booted, f"{self} has booted", TIMEOUT, pause=0.2)

    def run(self, script: str) -> str:
        """Runs a script as the host's root, and returns its output. It must succeed."""
        result = subprocess.run(
            ["nsenter", "--all", f"--target={self._init()}", "bash", "-ec", script],
            env={"PATH": "/usr/sbin:/usr/bin", "DEBIAN_FRONTEND": "noninteractive"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT,
        )

        assert result.returncode == 0, f"{self}: {script}\n{result.stdout}"
        return result.stdout.strip()

    def journal(self, units: str) -> str:
        """What the units that match this pattern have logged in all boots. The host may be off."""
        folder = self.file("/var/log/journal")
        if not any(folder.iterdir()):
            return ""

        options = [f"--directory={folder}", f"--unit={units}", "--output=short-precise"]
        return subprocess.check_output([*self._image_program("journalctl"), *options], text=True)

    def shut_down(self) -> None:
        """Stops all units in order. To systemd, this signal means `systemctl poweroff`."""
        self._end_with(signal.SIGRTMIN + 4)

    def cut_power(self) -> None:
        """Ends all processes, without a word to their peers. Unlike a real disk, this one keeps unsynced writes."""
        ip(f"link set {self._name} down")

        if self._nspawn and self._nspawn.poll() is None:
            self._end_with(signal.SIGKILL)

    def _end_with(self, signal_number: int) -> None:
        assert self._nspawn
        os.kill(self._init(), signal_number)
        self._nspawn.wait(TIMEOUT)
        self._nspawn = None

        # The next boot must not find the cgroups of this one.
        subprocess.run(["find", self._cgroup, "-mindepth", "1", "-type", "d", "-delete"], check=True)
