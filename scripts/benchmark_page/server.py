"""The tables on what the module costs the server."""

from .formats import factor, table
from .results import NOT_MEASURED, Results, ratio, time_cell

LOCKS = {
    "SET": "`SET NX PX`, released by a script",
    "redislock": "**redislock, as the client libraries use it**",
    "SET DELEX": "`SET NX PX`, released by `DELEX`",
    "Lua token": "Lua, with fencing tokens",
    "Lua reentrant": "Lua, reentrant and with fencing tokens",
}
TIME_COLUMNS = {"pipelined": "pipelined", "not pipelined": "not pipelined", "append-only file": "pipelined, with AOF"}
# By their table and its column.
REQUESTS = {
    ("server", "refused"): "a refusal, against `SET NX`",
    ("renewals", "older leases"): "a renewal among 10,000 leases older than a second, against a script, in all threads",
    ("server", "long lease"): "a lock of 300 s and its release, against one of 30 s, in the main thread",
}
OTHER_COMMANDS = {
    "GET": "`GET`, pipelined",
    "SET EX": "`SET EX`, pipelined",
    "EXPIRE": "`EXPIRE`, pipelined",
    "SET EX, not pipelined": "`SET EX`, not pipelined",
}
EXPIRING_KEYS = {"SET": "strings", "redislock": "**locks**", "without log": "locks, with `log-max-len 0`"}
CURVES = {
    "uncontended": "acquire and release a lock, beside N other locks",
    "renewal": "renew N keys with `LOCK.MRENEW`, for each key",
    "hand-off": "hand a lock to the first of N waiters",
    "queue": "begin to wait behind N waiters",
    "chain": "begin to wait behind a chain of N owners, each waiting for the next",
    "search": "begin to wait behind N owners that each hold a permit and wait for two keys",
}


def locks(results: Results) -> str:
    times = results["server"]
    rows = [
        [label, *(time_cell(times[title], name, "time") for title in TIME_COLUMNS), instructions_cell(results, name)]
        for name, label in LOCKS.items()
    ]

    return table(["lock", *TIME_COLUMNS.values(), "instructions, pipelined"], rows)


def instructions_cell(results: Results, name: str) -> str:
    figures = results["instructions"]["pipelined"][name]
    count = f"{round(figures['instructions'], -2):,}"
    return count if name == "SET" else f"{count} (×{factor(figures['ratio'])})"


def requests(results: Results) -> str:
    rows = [
        [label, time_cell(results[name][title], "redislock", "time") if title in results[name] else NOT_MEASURED]
        for (name, title), label in REQUESTS.items()
    ]

    return table(["request", "pipelined"], rows)


def other_applications(results: Results) -> str:
    times = results["server"]
    counts = results["instructions"]
    rows = [
        [label, time_cell(times[title], "with", "time"), f"×{factor(counts[title]['with']['ratio'])}"]
        for title, label in OTHER_COMMANDS.items()
    ]
    rows += [
        [f"{OTHER_COMMANDS[title]}, beside a million locks", time_cell(column, "with", "time"), ""]
        for title, column in results["many-locks"].items()
    ]

    return table(["command", "processor time", "instructions"], rows)


def expiry(results: Results) -> str:
    column = results["expiry"]["expiry"]

    def cell(name: str, field: str) -> str:
        count = f"{round(column[name][field], -2):,}"
        return count if name == "SET" else f"{count} (×{factor(ratio(column, name, 'SET', field))})"

    rows = [[label, cell(name, "instructions"), cell(name, "GETs")] for name, label in EXPIRING_KEYS.items()]

    return table(["keys that expire", "instructions for each", "another client's `GET`s a second"], rows)


def growth(results: Results) -> str:
    columns = results["growth"]
    rows = [
        [label, *(f"{round(column[name]['instructions'], -2):,}" for column in columns.values())]
        for name, label in CURVES.items()
    ]

    return table(["instructions to", *(f"N = {int(size):,}" for size in columns)], rows)


def memory(results: Results) -> str:
    held = results["memory"]["a held lock"]
    waiter = results["memory"]["a waiter"]
    rows = [
        [label, f"{column[ours]['bytes']:,} (×{factor(ratio(column, ours, rival, 'bytes'))})"]
        for label, column, ours, rival in [
            ("a held lock, against `SET`", held, "redislock", "SET"),
            ("a waiter with a mailbox, against `BLPOP`", waiter, "mailbox", "BLPOP"),
            ("a waiter that blocks its connection, against `BLPOP`", waiter, "blocking", "BLPOP"),
        ]
    ]

    return table(["memory of", "bytes"], rows)
