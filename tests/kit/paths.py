"""Which servers and which module the tests use. The Makefile sets the variables."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
MODULE = Path(os.environ.get("REDISLOCK_MODULE") or TARGET / "release/libredislock.so").resolve()
LAST_MODULE = TARGET / "variants/last_release"
"""The module of the last release. `make variants` builds it."""
TOOL = TARGET / "debug/redislock"
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR") or ROOT / "target/servers").resolve()
VERSIONS = (os.environ.get("REDISLOCK_SERVERS") or "default").split(",")


def server_program(version: str) -> Path:
    """The program of a server in scripts/servers.txt."""
    return SERVERS / version / "redis-server"


def is_redis_6(version: str) -> bool:
    """Whether this server is Redis 6.2, which lacks some settings."""
    return b" v=6." in subprocess.check_output([server_program(version), "--version"])


def last_commit() -> str:
    """The commit of the last release."""
    return (ROOT / "scripts/releases.txt").read_text().split()[-1]
