"""Who asks for locks, in words by which people find it again: host, process and program."""

import os
import re
import socket
import sys
from functools import cache
from pathlib import PurePath
from typing import NamedTuple

# The longest host or program, in characters. With the random part and a label, an owner stays below 512 bytes.
_LONGEST = 64
# In bytes of UTF-8.
_LONGEST_LABEL = 256
_OWNER = re.compile(r"(?P<host>[^/ ]+)/(?P<process>[0-9]+)/[^/ ]+/[^/ ]+(?: (?P<label>.*))?", re.DOTALL)


class OwnerParts(NamedTuple):
    """What an owner says about its holder."""

    host: str | None
    process: int | None
    label: str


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


def new_owner(label: str | None) -> bytes:
    """An owner that says where it is, and is like no other."""
    owner = f"{_origin_of(os.getpid())}/{os.urandom(16).hex()}"
    return (f"{owner} {label}" if label else owner).encode()


def check_label(label: object) -> None:
    """Raises unless the label can be part of an owner."""
    if not isinstance(label, str):
        raise TypeError(f"`label` must be a str, not {type(label).__name__}")

    try:
        size = len(label.encode())
    except UnicodeEncodeError as error:
        raise ValueError(f"`label` must be valid Unicode text: {error}") from None
    if size > _LONGEST_LABEL:
        raise ValueError(f"`label` has {size} bytes in UTF-8, but may have at most {_LONGEST_LABEL}")


def parse_owner(owner: str) -> OwnerParts:
    """The parts of an owner that one of the packages has made. Any other owner has none."""
    parts = _OWNER.fullmatch(owner)
    if parts is None:
        return OwnerParts(host=None, process=None, label="")
    return OwnerParts(host=parts["host"], process=int(parts["process"]), label=parts["label"] or "")
