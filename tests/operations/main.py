"""Runs the procedures side by side, on the servers of REDISLOCK_SERVERS."""

import asyncio
import os
import sys
import tempfile
import time
import traceback
from contextlib import AsyncExitStack
from importlib import import_module
from pathlib import Path

from nodes import BOUND, Site
from registry import PROCEDURES, Procedure, servers_of

# Importing these files adds their procedures. The longest ones start first.
import_module("test_removal")
import_module("test_existing_servers")
import_module("test_lost_majority")
import_module("test_procedures")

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
    assert procedures, f"no procedure has '{word}' in its name; some need THOROUGH=yes"

    runs = [passes(procedure, server) for procedure in procedures for server in servers_of(procedure)]
    return all(await asyncio.gather(*runs))


if __name__ == "__main__":
    sys.exit(not asyncio.run(main(*sys.argv[1:])))
