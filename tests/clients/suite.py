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
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import bursts
import databases
import deployments
import false_alarms
import late_commands
import lease_times
import outages
import outcomes
import permissions
import reclaims
import replicas
import resharding
import scenarios
import server_errors
import sessions
import several_keys
import silence
import slow_server
import stops
import versions
from registry import SCENARIOS
from stage import BOUND, Driver, Inconclusive, LeftOut, MayBeLate, Stage, drive

from kit.aio import running
from kit.server import Server

HERE = Path(__file__).resolve().parent
# Importing these files adds their scenarios.
TOPICS = [
    bursts,
    databases,
    deployments,
    false_alarms,
    late_commands,
    lease_times,
    outages,
    outcomes,
    permissions,
    reclaims,
    replicas,
    resharding,
    scenarios,
    server_errors,
    sessions,
    several_keys,
    silence,
    slow_server,
    stops,
    versions,
]
SCENARIO_FILES = [topic.__file__ for topic in TOPICS]
LANGUAGES = sorted(script.stem for script in HERE.glob("drivers/*.sh"))
# Few drivers and scenarios start at a time, so that the suite slows down on a busy machine.
SETTING_UP = asyncio.Semaphore(2)
# These scenarios start several servers, or thousands of threads.
SLOTS = {"deployment": asyncio.Semaphore(8), "measurement": asyncio.Semaphore(2)}
# After so many seconds, the next scenario of a driver begins. Other kinds run to their end first.
HEAD_START = {"together": 0.2, "outage": 0.8}
# The status if -k selects nothing: see scripts/results.sh.
NO_TEST = 5
stalls: list[float] = []


async def note_stalls() -> None:
    """Notes when the machine holds the suite up for a second in ten turns. Its proxies then delay every request."""
    while True:
        began = time.monotonic()
        for _ in range(10):
            await asyncio.sleep(0.05)
        if time.monotonic() > began + 1.5:
            stalls.append(time.monotonic())


def describe(name: str, stage: Stage) -> str:
    """The report of a failure: the error, its place in the scenario, the last orders, requests and warnings."""
    assert stage.failure
    frames = traceback.extract_tb((stage.failure.__cause__ or stage.failure).__traceback__)
    places = [f"{Path(it.filename).name}:{it.lineno}: {it.line}" for it in frames if it.filename in SCENARIO_FILES]
    warnings = [f"the driver's log: {line}" for line in stage.driver.log() if not line.startswith("released ")]
    return "\n    ".join([f"{name}: {stage.failure!r}", *places, *stage.log[-20:], *warnings[-10:]])


def summarize(driver: str, server: str, played: dict[str, Stage]) -> list[str]:
    """Prints what has passed and what was left out, and gives the reports of the failures."""
    reports = []
    passed = 0
    left_out = Counter[str]()

    for name, stage in played.items():
        if isinstance(stage.failure, LeftOut):
            left_out[str(stage.failure)] += 1
        elif stage.failure:
            reports.append(f"FAILED {driver} on {server}: {describe(name, stage)}")
        else:
            passed += 1

    summary = f"{driver} on {server}: {passed} of {passed + len(reports)} scenarios pass"
    if left_out:
        summary += "; left out: " + ", ".join(f"{count} with {feature}" for feature, count in left_out.items())

    print(summary, flush=True)
    return reports


async def gets_second_chance(name: str, stage: Stage) -> bool:
    """A correct client may time out in a stall, or lose a lock in a slow failover. No other failure is excused."""
    if isinstance(stage.failure, MayBeLate | TimeoutError):
        # A stall is noted a little later.
        await asyncio.sleep(1)
        is_excused = any(stall > stage.began for stall in stalls)
    else:
        is_excused = isinstance(stage.failure, Inconclusive)

    if is_excused:
        print(f"AGAIN, because the machine stalled: {describe(name, stage)}")
    return is_excused


@asynccontextmanager
async def common_server(name: str) -> AsyncIterator[int]:
    """Runs the server that many scenarios share, and gives its port. Its end stops the suite: each would time out."""

    async def raise_at_its_end(server: Server) -> None:
        while (status := server.process.poll()) is None:
            await asyncio.sleep(0.2)

        last_lines = server.log().splitlines()[-5:]
        raise ChildProcessError("\n    ".join([f"{name} has ended with the status {status}", *last_lines]))

    async with running(Server(name)) as server, asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(raise_at_its_end(server))
        yield server.port
        watching.cancel()


@asynccontextmanager
async def ready_driver(command: str, port: int) -> AsyncIterator[Driver]:
    """Starts a driver, and learns from its first answer what it lacks."""
    async with AsyncExitStack() as stack:
        async with SETTING_UP:
            driver = await stack.enter_async_context(drive(command))
            greeting = driver.send(f"connect {port}")
            await asyncio.wait([greeting], timeout=3 * BOUND)

        assert greeting.done(), f"this driver does not answer: {command}"
        assert driver.runs(), f"this driver has ended: {command}"

        driver.learn_features(greeting.result())
        yield driver


async def play(name: str, driver: Driver, server: str, port: int, again: bool = False) -> Stage:
    try:
        async with SETTING_UP:
            stage = Stage(driver, server, port)
            if SCENARIOS[name].company != "outage":
                await stage.connect()
        await asyncio.wait_for(SCENARIOS[name].play(stage, *SCENARIOS[name].words), 10 * BOUND)
    except Exception as error:
        stage.failure = error

    if not again and await gets_second_chance(name, stage):
        return await play(name, driver, server, port, again=True)
    return stage


async def play_in_one_process(command: str, names: list[str], server: str, port: int) -> dict[str, Stage]:
    plays = {}
    async with ready_driver(command, port) as driver:
        for name in names:
            plays[name] = asyncio.create_task(play(name, driver, server, port))
            await asyncio.wait([plays[name]], timeout=HEAD_START.get(SCENARIOS[name].company))
        return {name: await task for name, task in plays.items()}


async def play_shared(name: str, drivers: dict[str, str], server: str, again: bool = False) -> dict[str, Stage]:
    """Plays one scenario with all drivers at once, and gives the stage of each."""
    stages = {}

    async with common_server(server) as port, AsyncExitStack() as stack:
        for driver, command in drivers.items():
            stages[driver] = Stage(await stack.enter_async_context(ready_driver(command, port)), server, port)

        try:
            await asyncio.wait_for(SCENARIOS[name].play(list(stages.values())), 10 * BOUND)
        except Exception as error:
            for stage in stages.values():
                stage.failure = stage.failure or error

    excused = {it: drivers[it] for it in drivers if not again and await gets_second_chance(name, stages[it])}
    if excused:
        stages |= await play_shared(name, excused, server, again=True)
    return stages


def named(names: list[str], *companies: str) -> list[str]:
    return [name for name in names if SCENARIOS[name].company in companies]


async def play_with_driver(command: str, names: list[str], server: str) -> dict[str, Stage]:
    """Plays all scenarios but the shared ones, and gives the stage of each."""

    async def deploy(name: str, port: int) -> dict[str, Stage]:
        async with SLOTS[SCENARIOS[name].company]:
            return await play_in_one_process(command, [name], server, port)

    async with common_server(server) as port:
        groups = [group for group in (named(names, "together", "outage"), named(names, "alone")) if group]
        results = await asyncio.gather(
            *(play_in_one_process(command, group, server, port) for group in groups),
            *(deploy(name, port) for name in named(names, *SLOTS)),
        )

    return {name: stage for result in results for name, stage in result.items()}


async def judge(drivers: dict[str, str], names: list[str], server: str) -> list[str]:
    """Plays scenarios with all drivers side by side, and gives the reports of those that fail."""
    shared = {name: asyncio.create_task(play_shared(name, drivers, server)) for name in named(names, "shared")}

    async def judge_driver(driver: str) -> list[str]:
        played = await play_with_driver(drivers[driver], names, server)
        for name, stages in shared.items():
            played[name] = (await stages)[driver]
        return summarize(driver, server, played)

    # The shared scenarios are awaited here, too, so that an error of theirs stops the suite at once.
    reports, _ = await asyncio.gather(asyncio.gather(*map(judge_driver, drivers)), asyncio.gather(*shared.values()))
    return list(itertools.chain(*reports))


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
    parser.add_argument("--rules", action="store_true", help="leave out the outages and the deployments")
    options = parser.parse_intermixed_args()
    if unknown := set(options.languages) - set(LANGUAGES):
        parser.error(f"no driver for {', '.join(unknown)}; there are {', '.join(LANGUAGES)}")
    if not (names := [name for name in SCENARIOS if any(text in name for text in options.k or [""])]):
        parser.exit(NO_TEST, f"no scenario has '{' or '.join(options.k)}' in its name\n")
    drivers = {"your driver": options.driver} if options.driver else {}
    for language in options.languages or ([] if drivers else LANGUAGES):
        drivers |= build(language)
    reports = []
    noting = asyncio.create_task(note_stalls())
    servers = os.environ.get("REDISLOCK_SERVERS", "default").split(",")
    phases = [(server, named(names, "together", "alone")) for server in servers]

    # The deployments run on one server. The shared ones mostly wait, as the rules do. The others load the machine.
    if not options.rules:
        phases[0] = (servers[0], named(names, "together", "alone", "shared"))
        phases += [(servers[0], named(names, company)) for company in ("outage", *SLOTS)]

    for server, chosen in phases:
        if chosen:
            began = time.monotonic()
            reports += await judge(drivers, chosen, server)
            print(f"these took {time.monotonic() - began:.0f} s", flush=True)
    noting.cancel()
    # At the end, where a reader of a long log looks first.
    for report in reports:
        print(report)
    return not reports


if __name__ == "__main__":
    # The proxies need more sockets than the usual limit of 1,024.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    try:
        sys.exit(not asyncio.run(main()))
    except* (AssertionError, OSError, subprocess.CalledProcessError) as problems:
        print("the suite can't run:", *problems.exceptions, file=sys.stderr)
    sys.exit(1)
