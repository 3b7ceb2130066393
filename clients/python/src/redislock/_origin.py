"""Who asks for locks, in words by which people find it again: host, process and program."""

import os
import re
import socket
import sys
from functools import cache
from pathlib import PurePath

# The longest host or program, in characters. With the random part of an owner all of it is far below 512 bytes.
_LONGEST = 64


def readable(name: str) -> str:
    """A part of an origin, which people can read, type, and give to a shell without quotes."""
    return re.sub(r"[^A-Za-z0-9._-]", "_", name[:_LONGEST]) or "unknown"


def program(path: str) -> str:
    """The name of a program by the path that it was started with, which is that of a folder for `python -m`."""
    script = PurePath(path)
    return script.parent.name if script.name == "__main__.py" else script.name


@cache
def _origin_of(process: int) -> str:
    started_as = getattr(sys, "argv", None) or [""]
    return f"{readable(socket.gethostname())}/{process}/{readable(program(started_as[0]) or 'python')}"


def origin() -> str:
    """`web-7/4121/backup.py`. The number of the process is asked for each time, since it may have been forked."""
    return _origin_of(os.getpid())


def new_owner() -> bytes:
    """An owner that says where it is, and is like no other."""
    return f"{origin()}/{os.urandom(16).hex()}".encode()
