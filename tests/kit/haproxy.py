"""A real HAProxy on loopback."""

import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .ports import reserved_port
from .waiting import until

# Debian installs it in a folder that usually only root has on the PATH.
PROGRAM = shutil.which("haproxy") or "/usr/sbin/haproxy"
CONFIGURATION = """
global
    maxconn 400

listen locks
    mode tcp
    bind 127.0.0.1:{port}
    backlog 1000
    timeout connect 1m
    timeout client 10m
    timeout server 10m
    {lines}
"""


@contextmanager
def haproxy(*lines: str) -> Iterator[int]:
    """Runs a TCP proxy named `locks` with these further lines, which name its servers. Yields its port."""
    with reserved_port() as port, tempfile.TemporaryDirectory(prefix="redislock-") as folder:
        file = Path(folder) / "haproxy.cfg"
        file.write_text(CONFIGURATION.format(port=port, lines="\n".join(lines)))
        process = subprocess.Popen([PROGRAM, "-db", "-f", file])

        def is_listening() -> bool:
            assert process.poll() is None, "HAProxy does not start"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            until(is_listening, "HAProxy listens")
            yield port
        finally:
            process.kill()
            process.wait()
