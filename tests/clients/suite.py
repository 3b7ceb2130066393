"""Plays the scenarios of docs/clients.md with clients of redislock, side by side."""

import argparse
import asyncio
import itertools
import os
import resource
import subprocess
import sys
import time
import traceback
from contextlib import AsyncExitStack
from pathlib import Path

import bursts
import deployments
import reclaims
import scenarios
from registry import SCENARIOS
from stage import BOUND, Driver, MayBeLate, Stage, drive

from kit.aio import start

HERE = Path(__file__).resolve().parent
# Importing these files adds their scenarios.
SCENARIO_FILES = [module.__file__ for module in (bursts, deployments, reclaims, scenarios)]
LANGUAGES = sorted(script.stem for script in HERE.glob("drivers/*.sh"))
# Few drivers and scenarios start at a time, so that the suite slows down on a busy machine.
SETTING_UP = asyncio.Semaphore(2)
# These scenarios start several servers, or thousands of threads.
SLOTS = {"deployment": asyncio.Semaphore(8), "measurement": asyncio.Semaphore(2)}
stalls: list[float] = []


async def note_stalls() -> None:
    """Notes when the machine holds the suite up for a second in ten turns. Its proxies then delay every request."""
    while True:
        began = time.monotonic()
        for _ in range(10):
            await asyncio.sleep(0.05)
        if time.monotonic() > began + 1.5:
            stalls.append(time.monotonic())


async def play(name: str, driver: Driver, server: str, port: int, again: bool = False) -> str:
    """Gives the report of a failure, or an empty text."""
    try:
        async with SETTING_UP:
            stage = Stage(driver, server, port)
            await stage.connect()
        await asyncio.wait_for(SCENARIOS[name].play(stage, *SCENARIOS[name].words), 10 * BOUND)
        return ""
    except Exception as error:
        frames = list(traceback.extract_tb((error.__cause__ or error).__traceback__))
        frames = [it for it in frames if it.filename in SCENARIO_FILES]
        places = [f"{Path(it.filename).name}:{it.lineno}: {it.line}" for it in frames]
        report = "\n    ".join([f"{name}: {error!r}", *places, *stage.log[-20:]])
        if again or not isinstance(error, MayBeLate | TimeoutError):
            return report
    # A correct client may time out in a stall, which is noted a little later. No other failure gets a second chance.
    await asyncio.sleep(1)
    if not any(stall > stage.began for stall in stalls):
        return report
    print(f"AGAIN, because the machine stalled: {report}")
    return await play(name, driver, server, port, again=True)


async def play_in_one_process(command: str, names: list[str], server: str, port: int) -> list[str]:
    plays = []
    async with AsyncExitStack() as stack:
        async with SETTING_UP:
            driver = await stack.enter_async_context(drive(command))
            ready, _ = await asyncio.wait([driver.send(f"connect {port}")], timeout=3 * BOUND)
            assert ready, f"this driver does not answer: {command}"
            assert driver.runs(), f"this driver has ended: {command}"
        for name in names:
            plays.append(asyncio.create_task(play(name, driver, server, port)))
            await asyncio.wait(plays[-1:], timeout=0.2 if SCENARIOS[name].company == "together" else None)
        return [report for report in await asyncio.gather(*plays) if report]


async def judge(driver: str, command: str, names: list[str], server: str) -> list[str]:
    """Plays scenarios with one driver, and gives the reports of those that fail."""

    async def deploy(name: str, port: int) -> list[str]:
        async with SLOTS[SCENARIOS[name].company]:
            return await play_in_one_process(command, [name], server, port)

    def named(company: str) -> list[str]:
        return [name for name in names if SCENARIOS[name].company == company]

    async with start(server) as port:
        groups = [group for group in (named("together"), named("alone")) if group]
        results = await asyncio.gather(
            *(play_in_one_process(command, group, server, port) for group in groups),
            *(deploy(name, port) for name in names if SCENARIOS[name].company in SLOTS),
        )

    reports = [report for result in results for report in result]
    print(f"{driver} on {server}: {len(names) - len(reports)} of {len(names)} scenarios pass", flush=True)
    return [f"FAILED {driver} on {server}: {report}" for report in reports]


def build(language: str) -> dict[str, str]:
    """The script of a language builds its drivers, and prints a name and a command for each."""
    lines = subprocess.check_output([HERE / f"drivers/{language}.sh"], cwd=HERE.parents[1], text=True).splitlines()
    assert lines, f"drivers/{language}.sh names no driver"
    return dict(line.split(" ", 1) for line in lines)


async def main() -> bool:
    parser = argparse.ArgumentParser(prog="run.sh", description=__doc__)
    parser.add_argument("languages", nargs="*", help=f"some of {', '.join(LANGUAGES)}; all by default")
    parser.add_argument("--driver", metavar="COMMAND", help="the shell command that starts your own driver")
    parser.add_argument(
        "-k", metavar="TEXT", action="append", help="only scenarios with this in their name; repeatable"
    )
    parser.add_argument("--rules", action="store_true", help="leave out the deployments: crowd, Sentinel, cluster")
    options = parser.parse_intermixed_args()
    if unknown := set(options.languages) - set(LANGUAGES):
        parser.error(f"no driver for {', '.join(unknown)}; there are {', '.join(LANGUAGES)}")
    if not (names := [name for name in SCENARIOS if any(text in name for text in options.k or [""])]):
        parser.error(f"no scenario has '{' or '.join(options.k)}' in its name")
    drivers = {"your driver": options.driver} if options.driver else {}
    for language in options.languages or ([] if drivers else LANGUAGES):
        drivers |= build(language)
    results = []
    noting = asyncio.create_task(note_stalls())
    servers = os.environ.get("REDISLOCK_SERVERS", "default").split(",")
    rules = [name for name in names if SCENARIOS[name].company not in SLOTS]
    phases = [(server, rules) for server in servers]

    # The deployments load the machine, so they run after the rules, and on one server.
    if not options.rules:
        phases += [(servers[0], [name for name in names if SCENARIOS[name].company == kind]) for kind in SLOTS]

    for server, chosen in phases:
        if chosen:
            results += await asyncio.gather(*(judge(*driver, chosen, server) for driver in drivers.items()))
    noting.cancel()
    # At the end, where a reader of a long log looks first.
    for report in itertools.chain(*results):
        print(report)
    return not any(results)


if __name__ == "__main__":
    # The proxies need more sockets than the usual limit of 1,024.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    try:
        sys.exit(not asyncio.run(main()))
    except (AssertionError, OSError, subprocess.CalledProcessError) as problem:
        sys.exit(f"the suite can't run: {problem}")
