"""The sections on what the module costs the server."""

from .results import Results, ratio, time_cell
from .wording import amount, duration, factor, paragraph, relative, span, table

LOCKS = {
    "SET": "`SET NX PX`, released by a script",
    "redislock": "**redislock, as the client libraries use it**",
    "bare": "redislock, `LOCK.ACQUIRE` without options",
    "SET DELEX": "`SET NX PX`, released by `DELEX`",
    "Lua token": "Lua, with fencing tokens",
    "Lua reentrant": "Lua, reentrant and with fencing tokens",
}
OTHER_COMMANDS = {
    "GET": "`GET`, pipelined",
    "SET EX": "`SET EX`, pipelined",
    "EXPIRE": "`EXPIRE`, pipelined",
    "SET EX, not pipelined": "`SET EX`, not pipelined",
}


def locks(results: Results) -> list[str]:
    times, counts = results["server"], results["instructions"]

    def against(title: str, rival: str, noun: str = "time") -> str:
        return relative(ratio(times[title], "redislock", rival, "time"), noun)

    finding = paragraph(
        "On [the machine of this page](#method) and with pipelining,",
        f"redislock needs {against('pipelined', 'SET', 'processor time')} the simplest Lua lock,",
        "which is `SET NX PX` with a release script.",
        f"It needs {against('pipelined', 'Lua reentrant')} a Lua lock that is also reentrant and has fencing tokens,",
        f"and {against('pipelined', 'SET DELEX')} `SET NX PX` with `DELEX`, which has neither feature.",
    )

    head = ["lock", "time, pipelined", "time, not pipelined", "time, pipelined with AOF"]
    head += ["instructions, pipelined", "instructions, not pipelined"]
    rows = [
        [
            label,
            *(time_cell(times[title], name, "time") for title in ("pipelined", "not pipelined", "append-only file")),
            *(instructions_cell(results, title, name) for title in ("pipelined", "not pipelined")),
        ]
        for name, label in LOCKS.items()
    ]

    refused_time = amount(times["refused"]["redislock"]["ratio"], "time")
    refused = amount(counts["refused"]["redislock"]["ratio"], "instructions", is_plural=True)
    details = paragraph(
        "Without pipelining, the server makes system calls for each command, and these are the same for all locks.",
        f"Then a lock costs {span(figures['time'] for figures in times['not pipelined'].values())},",
        f"and redislock needs {against('not pipelined', 'SET')} the simplest Lua lock",
        f"and {against('not pipelined', 'Lua reentrant')} the reentrant one.",
        f"Compared with a refused `SET NX`, a refused request in a pipeline needs {refused_time} and {refused}.",
        f"A renewal needs {against('renewal', 'SET')} a script that renews.",
    )

    return [finding, table(head, rows), details]


def instructions_cell(results: Results, title: str, name: str) -> str:
    figures = results["instructions"][title][name]
    count = f"{round(figures['instructions'], -2):,}"
    return count if name == "SET" else f"{count} (×{factor(figures['ratio'])})"


def other_applications(results: Results) -> list[str]:
    times, counts, memory = results["server"], results["instructions"], results["memory"]
    held, waiter = memory["a held lock"], memory["a waiter"]

    def time_of(title: str, noun: str = "time") -> str:
        return amount(times[title]["with"]["ratio"], noun)

    instructions = amount(counts["SET EX"]["with"]["ratio"], "instructions", is_plural=True)
    finding = paragraph(
        "Compared with a server without the module,",
        f"a pipelined `SET EX` needs {time_of('SET EX', 'processor time')} and {instructions}.",
        f"Without pipelining it needs {time_of('SET EX, not pipelined')}.",
        f"A pipelined `GET` needs {time_of('GET')}.",
        f"A held lock takes {held['redislock']['bytes']:,} bytes, against {held['SET']['bytes']:,} with `SET`.",
    )

    rows = []
    for title, label in OTHER_COMMANDS.items():
        in_time = [duration(figures["time"]) for figures in times[title].values()]
        in_instructions = [f"{round(figures['instructions'], -1):,}" for figures in counts[title].values()]
        rows.append([f"{label}: processor time", *in_time, f"×{factor(times[title]['with']['ratio'])}"])
        rows.append([f"{label}: instructions", *in_instructions, f"×{factor(counts[title]['with']['ratio'])}"])

    for label, rival, ours in [
        ("bytes of a held lock, against `SET`", held["SET"], held["redislock"]),
        ("bytes of a held lock, against the reentrant Lua lock", held["Lua reentrant"], held["redislock"]),
        ("bytes of a waiter with a mailbox, against `BLPOP`", waiter["BLPOP"], waiter["mailbox"]),
        ("bytes of a waiter that blocks its connection, against `BLPOP`", waiter["BLPOP"], waiter["blocking"]),
    ]:
        rows.append([label, f"{rival['bytes']:,}", f"{ours['bytes']:,}", f"×{factor(ours['bytes'] / rival['bytes'])}"])

    return [finding, table(["cost", "without the module", "with the module", "ratio"], rows)]
