"""Runs the procedures side by side, on the servers of REDISLOCK_SERVERS."""

import asyncio
import os
import sys
import tempfile
import time
import traceback
from contextlib import AsyncExitStack
from pathlib import Path

from nodes import BOUND, Site
from procedures import ON_EVERY_SERVER, PROCEDURES, Procedure

from kit.paths import VERSIONS

# Each procedure has six to nine servers, which mostly wait.
RUNNING = asyncio.Semaphore(11)
# All these servers sync their files to the disk. In memory, that does not stall them or other tests.
MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


async def passes(procedure: Procedure, server: str) -> bool:
    async with RUNNING, AsyncExitStack() as cleanup:
        folder = cleanup.enter_context(
            tempfile.TemporaryDirectory(prefix="redislock-", dir=MEMORY, ignore_cleanup_errors=True)
        )
        site = Site(server, Path(folder), cleanup)
        name = f"{procedure.__name__} on {server}"
        began = time.monotonic()

        try:
            await asyncio.wait_for(procedure(site), 5 * BOUND)
        except Exception:
            print(f"{site.logs()}\n{traceback.format_exc()}FAILED {name}", flush=True)
            return False

        print(f"ok {name} ({time.monotonic() - began:.0f} s)", flush=True)
        return True


async def main(word: str = "") -> bool:
    procedures = [procedure for procedure in PROCEDURES if word in procedure.__name__]
    assert procedures, f"no procedure has '{word}' in its name"
    first, *further = VERSIONS

    runs = [passes(procedure, first) for procedure in procedures]
    runs += [
        passes(procedure, server) for procedure in procedures if procedure in ON_EVERY_SERVER for server in further
    ]
    return all(await asyncio.gather(*runs))


if __name__ == "__main__":
    sys.exit(not asyncio.run(main(*sys.argv[1:])))
