"""A real server on loopback."""

import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

from .paths import MODULE, VERSIONS, server_program
from .ports import reserved_port
from .resp import Connection, ServerError, info_fields
from .waiting import until

# The log tells this without a password or a certificate.
READY = re.compile(r"ready to accept connections|Sentinel ID is", re.IGNORECASE)
# In seconds. An emulated server at the lowest priority on a busy machine is slow.
LONGEST_START = 600


class Server:
    """A server or a Sentinel, which runs during a `with` block. It keeps its port and its folder when it restarts.

    Args:
        version: A name of scripts/servers.txt, or the path of a program.
        options: Further words for its command line, such as `--appendonly`, `yes`.
        config: Further lines for its configuration file.
        module: The module to load, if any. A Sentinel loads none.
        settings: The arguments of the module.
        is_sentinel: Whether it runs as a Sentinel.
        host: The loopback address on which it listens.
        wrapper: A command that starts the server in its own process, such as `taskset` or `env`.
        parent: Where its temporary folder is made.
    """

    def __init__(
        self,
        version: str | Path = VERSIONS[0],
        *options: object,
        config: str = "",
        module: Path | None = MODULE,
        settings: Sequence[object] = (),
        is_sentinel: bool = False,
        host: str = "127.0.0.1",
        wrapper: Sequence[object] = (),
        parent: Path | None = None,
    ) -> None:
        self._cleanup = ExitStack()
        self.host = host
        self.port = self._cleanup.enter_context(reserved_port())
        self.address = f"{host}:{self.port}"
        self.url = f"redis://{self.address}"
        self.is_sentinel = is_sentinel
        self._settings = settings

        # A child process that saves may outlive the server, and write into the folder while that is removed.
        folder = tempfile.TemporaryDirectory(prefix="redislock-", dir=parent, ignore_cleanup_errors=True)
        self.folder = Path(self._cleanup.enter_context(folder))
        self.file = self.folder / "server.conf"
        self._log = self.folder / "log"
        self._log.touch()
        self.configure(config)

        program = version if isinstance(version, Path) else server_program(version)
        self._command = [*wrapper, program, self.file, *options]
        if is_sentinel:
            self._command.append("--sentinel")
        elif module:
            self._command += ["--loadmodule", module, *settings]

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise

        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def configure(self, config: str) -> None:
        """Writes the configuration file anew, with these further lines."""
        lines = [f"bind {self.host}", f"port {self.port}"]
        if not self.is_sentinel:
            lines += ['save ""', "repl-diskless-sync-delay 0"]

            # The manual advises this with `replicas`, and it is not the default of Redis 6.2.
            if "replicas" in self._settings:
                lines.append("repl-diskless-sync yes")

        self.file.write_text("\n".join([*lines, config, ""]))

    def start(self) -> None:
        """Starts the process, and waits until it is ready."""
        self.spawn()
        until(self.is_ready, f"{self.address} starts", LONGEST_START)

    def spawn(self) -> None:
        """Starts the process."""
        self._earlier_log = len(self.log())
        command = [str(word) for word in self._command]

        with self._log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.folder)
        self._cleanup.callback(self.kill)

    def is_ready(self) -> bool:
        """Whether it has loaded its data. Raises ChildProcessError with the log if it has ended."""
        has_ended = self.process.poll() is not None
        log = self.log()[self._earlier_log :]

        if has_ended:
            raise ChildProcessError(f"{self.address} does not start:\n{log}")
        return READY.search(log) is not None

    def stop(self) -> None:
        """Ends the process as systemd and Kubernetes do."""

        # A server that is writing its first append-only file ignores the signal.
        def has_stopped() -> bool:
            self.process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(2)
            return self.process.returncode is not None

        until(has_stopped, f"{self.address} stops", 90)

    def kill(self) -> None:
        """Ends the process as a crash does."""
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        """Kills the process, and removes the folder. A crash report is printed first, or it would be lost."""
        with suppress(FileNotFoundError):
            _, _, report = self.log().partition("BUG REPORT START")
            if report:
                print(f"{self.address} has crashed{report[:8000]}", flush=True)

        self._cleanup.close()

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def call(self, *command: object) -> Any:
        """Sends one command on a connection of its own."""
        with closing(Connection(self.port, host=self.host)) as connection:
            return connection.call(*command)

    def save(self) -> None:
        """Writes the RDB file. SAVE is refused until the server has reaped the child process of a full sync."""

        def has_saved() -> bool:
            try:
                self.call("SAVE")
            except ServerError as error:
                if "already in progress" not in str(error):
                    raise
                return False
            return True

        until(has_saved, f"{self.address} saves", pause=0.05)

    def info(self) -> dict[str, str]:
        """All fields of INFO."""
        return info_fields(self.call("INFO", "all" if self.is_sentinel else "everything"))


@contextmanager
def frozen(server: Server) -> Iterator[None]:
    """Stops the server's process during the block. Its connections stay open."""
    server.process.send_signal(signal.SIGSTOP)

    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)
