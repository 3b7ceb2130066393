"""Tests the suite: with a fault of planted.toml, or a dead server, it must fail and say why.

The arguments are the names of faults. Without any, all are planted.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from suite import HERE, build

FAULTS = tomllib.loads((HERE / "planted.toml").read_text())
# The runs mostly wait. But on a machine that is too busy, a client seems to keep the drift allowance that it lacks.
CONCURRENT_RUNS = 10

DRIVER_THAT_ENDS_THE_SERVER = """
import contextlib, socket, sys

number, _connect, port = input().split()

# The suite starts several drivers for one server, so another one may have ended it already.
with contextlib.suppress(ConnectionError):
    socket.create_connection(("127.0.0.1", int(port))).sendall(b"SHUTDOWN NOSAVE\\r\\n")

print(number, "ok", flush=True)
sys.stdin.read()
"""


def edited_copy(driver: Path, folder: Path, file: str, old: str, new: str) -> Path:
    """Copies the driver and its package into the folder, edits one file there, and gives the path of that driver."""
    package = driver.parent
    shutil.copytree(package / "dist", folder / "dist")
    shutil.copy(package / "package.json", folder)
    (folder / "node_modules").symlink_to(package / "node_modules")

    target = folder / "dist/esm" / file
    source = target.read_text()
    assert old in source, f"{file} does not contain `{old}`: update planted.toml"
    target.write_text(source.replace(old, new))

    return Path(shutil.copy(driver, folder))


def finds(driver: Path, name: str) -> bool:
    fault = FAULTS[name]
    selection = [f"-k{text}" for text in fault["scenarios"]]

    with tempfile.TemporaryDirectory(prefix="redislock-") as folder:
        if "edit" in fault:
            words = ["node", str(edited_copy(driver, Path(folder), **fault["edit"]))]
        else:
            words = ["env", f"PLANTED={name}", "node", "--import", str(HERE / "planted.mjs"), str(driver)]

        command = shlex.join([*words, "ioredis"])
        run = subprocess.run([HERE / "run.sh", "--driver", command, *selection], stdout=subprocess.PIPE, text=True)

    none_passes = run.returncode == 1 and ": 0 of " in run.stdout
    is_found = none_passes and fault["report"] in run.stdout
    print(f"the fault {name} is " + ("found" if is_found else f"NOT FOUND:\n{run.stdout}"), flush=True)
    return is_found


def stops_when_its_server_dies() -> bool:
    """Otherwise each scenario would wait for its own timeout, which takes half an hour in all."""
    driver = shlex.join([sys.executable, "-B", "-c", DRIVER_THAT_ENDS_THE_SERVER])
    run = subprocess.run([HERE / "run.sh", "--driver", driver], capture_output=True, text=True, timeout=300)

    stops = run.returncode == 1 and "has ended with the status" in run.stderr
    print("the end of the server is", "found" if stops else f"NOT FOUND:\n{run.stdout}{run.stderr}")
    return stops


def main() -> bool:
    os.environ["REDISLOCK_SERVERS"] = os.environ.get("REDISLOCK_SERVERS", "default").split(",")[0]
    _node, driver, _library = shlex.split(build("node")["node-ioredis"])

    with ThreadPoolExecutor(CONCURRENT_RUNS) as pool:
        results = list(pool.map(partial(finds, Path(driver)), sys.argv[1:] or FAULTS))

    return stops_when_its_server_dies() and all(results)


if __name__ == "__main__":
    sys.exit(not main())
