"""One pod, and what the kubelet does for it: restarts, the readiness probe, the stop hook and the grace period."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kit.waiting import until

from .network import Link
from .system import in_background, note

CONTAINER = Path(__file__).with_name("container.sh")
FAILURE_THRESHOLD = 3


@dataclass(frozen=True)
class Outcome:
    status: int
    output: str


@dataclass(frozen=True)
class Files:
    root: Path
    mounts: dict[str, Path]
    log: Path
    pid: Path


class Pod:
    """Its container reads `environment` at each start. A pod that is replaced is another object."""

    def __init__(
        self, name: str, template: Any, link: Link, files: Files, environment: Callable[[], dict[str, str]]
    ) -> None:
        self.name = name
        self.template = template
        self.link = link
        self.labels = template["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": name}
        (self.container,) = template["spec"]["containers"]

        self.is_ready = False
        self.is_gone = False
        self.restarts = 0
        self.crashes: list[float] = []
        """When it was killed or lost power, by the monotonic clock."""
        self.ending = threading.Event()
        self.hook: Outcome | None = None

        self._files = files
        self._read_environment = environment
        self._user = str(template["spec"]["securityContext"]["runAsUser"])
        self._log_start = len(files.log.read_bytes())
        # No container starts while this is held.
        self._mutex = threading.Lock()

        self._start_container()
        in_background(self._supervise)
        in_background(self._probe)

    def log(self) -> str:
        return self._files.log.read_bytes()[self._log_start :].decode(errors="replace")

    def execute(self, command: list[str], seconds: float = 60) -> Outcome:
        """Runs a command in the container. It ends with the container."""
        enter = ["nsenter", f"--target={self._pid}", "--net", "--mount", "--pid", f"--root=/proc/{self._pid}/root"]
        user = [f"--setuid={self._user}", f"--setgid={self._user}", "--wd"]
        process = self._spawn([*enter, *user, *command], subprocess.PIPE)

        try:
            output, _ = process.communicate(timeout=seconds)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            output, _ = process.communicate()

        return Outcome(process.returncode, output.strip())

    def crash(self, damage: Callable[[], object] = lambda: None) -> None:
        """Kills the container, as for lack of memory. It restarts after the damage is done."""
        note(f"{self.name} is killed")

        with self._mutex:
            self.crashes.append(time.monotonic())
            self._kill()
            damage()

    def lose_power(self) -> None:
        """Its machine dies. The pod stays in the API, and so in DNS and behind its Service."""
        self.link.silence()
        self.crashes.append(time.monotonic())
        note(f"{self.name} has lost power")
        self.ending.set()

        with self._mutex:
            self._kill()

    def delete(self) -> None:
        """Begins to stop the pod, which ends whatever its hook returns."""
        note(f"{self.name} is deleted")
        self.ending.set()
        self.is_ready = False
        in_background(self._terminate)

    def _terminate(self) -> None:
        grace = self.template["spec"].get("terminationGracePeriodSeconds", 30)
        deadline = time.monotonic() + grace

        if "lifecycle" in self.container and self._process.poll() is None:
            self.hook = self.execute(self.container["lifecycle"]["preStop"]["exec"]["command"], grace)
            note(f"the hook of {self.name}: {self.hook}")

        with self._mutex:
            self._signal(signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(max(2, deadline - time.monotonic()))
            self._kill()

        self.is_gone = True

    def _spawn(self, command: list[Any], output: Any) -> subprocess.Popen[str]:
        return subprocess.Popen(
            command,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def _start_container(self) -> None:
        files = self._files
        self.environment = self._read_environment()
        files.pid.write_text("")

        isolated = [*self.link.enter(), "unshare", "--mount", "--pid", "--fork"]
        mounts = [word for target, source in files.mounts.items() for word in (source, target)]
        command = [CONTAINER, files.pid, files.root, self._user, *mounts, "--", *self.container["command"]]

        with files.log.open("a") as log:
            self._process = self._spawn([*isolated, *command], log)
        self._pid = int(until(files.pid.read_text, f"the container of {self.name} starts", pause=0.05))

    def _signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self._pid, number)

    def _kill(self) -> None:
        self._signal(signal.SIGKILL)
        self._process.wait()
        self.is_ready = False

    def _supervise(self) -> None:
        while True:
            status = self._process.wait()
            self.is_ready = False
            self.ending.wait(10 if self.restarts else 1)

            with self._mutex:
                if self.ending.is_set():
                    return

                note(f"{self.name} restarts after the status {status}")
                self.restarts += 1
                self._start_container()

    def _probe(self) -> None:
        probe = self.container["readinessProbe"]
        failures = 0

        while not self.ending.wait(probe["periodSeconds"]):
            probed = self._process
            outcome = self.execute(probe["exec"]["command"], probe["timeoutSeconds"])
            failures = failures + 1 if outcome.status else 0

            if failures == 0:
                self.is_ready = probed.poll() is None and not self.ending.is_set()
            elif failures == FAILURE_THRESHOLD:
                self.is_ready = False
                note(f"{self.name} is not ready: {outcome.output}")
