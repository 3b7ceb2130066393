"""The platform under test, such as arm64-musl, and the module that was built for it."""

import os
from pathlib import Path

from support import output

from kit.paths import ROOT, TARGET

PLATFORM = os.environ["FOREIGN_PLATFORM"]
MODULE = Path(os.environ["FOREIGN_MODULE"])
SERVER = TARGET / "cross/servers" / PLATFORM / "redis-server"
# Runs a program of the platform, under qemu if necessary.
RUN = SERVER.with_name("run")
ZIG_TARGET = output("bash", "-c", f". scripts/platforms.sh && zig_target {PLATFORM}", cwd=ROOT)
