"""Which servers and which module the tests use. The Makefile sets the variables."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
MODULE = Path(os.environ.get("REDISLOCK_MODULE") or TARGET / "release/libredislock.so").resolve()
TOOL = TARGET / "debug/redislock"
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR") or ROOT / "target/servers").resolve()
VERSIONS = (os.environ.get("REDISLOCK_SERVERS") or "default").split(",")


def server_program(version: str) -> Path:
    """The program of a server in scripts/servers.txt."""
    return SERVERS / version / "redis-server"


def released_module(release: str) -> Path:
    """The module of a release in scripts/releases.txt, such as `0.4.0`. `make variants` builds it."""
    return TARGET / "variants" / release


def released_commit(release: str) -> str:
    """The commit of a release in scripts/releases.txt."""
    lines = (ROOT / "scripts/releases.txt").read_text().splitlines()
    commits = dict(line.split() for line in lines if not line.startswith("#"))
    return commits[release]
