"""What locks cost the server: processor time and memory."""

import socket
import time
from contextlib import ExitStack

from servers import Redis
from timing import TURNS, Column, Measurement, in_turns, undisturbed_times

OWNER = "0123456789abcdef" * 2
ACQUIRE, SET = f"LOCK.ACQUIRE KEY {OWNER} 600000", f"SET KEY {OWNER} NX PX 600000"
COMPARE_AND_DELETE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"


def packed(command: str, numbers: range) -> bytes:
    """The command once for each number, which takes the place of KEY."""
    words = command.replace("KEY", "#" * 16).split()
    text = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    return "".join(text.replace("#" * 16, f"{number:016}") for number in numbers).encode()


def run(server: Redis, commands: bytes, keys_after: int) -> None:
    """Sends all at once, and checks that they did their work."""
    with socket.create_connection(server.address) as connection:
        connection.sendall(commands + b"DBSIZE\r\nQUIT\r\n")
        replies = connection.makefile("rb").read()
    if b"-" in replies or not replies.endswith(b":%d\r\n+OK\r\n" % keys_after):
        raise RuntimeError(f"the server replies {replies[:200]!r}")


def pipelined(server: Redis, keys: int = 1_000, repeats: int = 5) -> Measurement:
    """Processor time for a lock and its release."""
    script = server.control.script_load(COMPARE_AND_DELETE)
    ways = {
        "LOCK": (ACQUIRE, f"LOCK.RELEASE KEY {OWNER}"),
        "SET DELEX": (SET, f"DELEX KEY IFEQ {OWNER}"),
        "SET": (SET, f"EVALSHA {script} 1 KEY {OWNER}"),
    }
    turns: dict[str, list[float]] = {name: [] for name in ways}

    while True:
        for name in in_turns(list(ways), TURNS):
            commands = b"".join(packed(command, range(keys)) for command in ways[name]) * repeats

            _, before = server.work()
            run(server, commands, 0)
            _, after = server.work()
            turns[name].append((after - before) / (keys * repeats))

        yield undisturbed_times(turns)


def memory(server: Redis) -> Column:
    sizes = {"a lock of the module": held(server, ACQUIRE), "a lock by `SET`": held(server, SET)}
    sizes["a waiter in `BLPOP`"] = waiting(server, "BLPOP list 0")
    server.control.execute_command("LOCK.ACQUIRE", "k", OWNER, 600_000)
    sizes["a waiter with a mailbox"] = waiting_by_mailbox(server)
    sizes["a waiter that blocks its connection"] = waiting(server, "LOCK.ACQUIRE k KEYKEY 600000 WAIT 0")
    return {name: {"bytes": round(size)} for name, size in sizes.items()}


def used(server: Redis) -> int:
    return server.control.info("memory")["used_memory"]


def held(server: Redis, command: str, count: int = 10_000) -> float:
    server.control.flushall()
    before = used(server)
    run(server, packed(command, range(count)), count)
    return (used(server) - before) / count


def waiting_by_mailbox(server: Redis, count: int = 10_000) -> float:
    mailbox, *_ = server.control.execute_command("LOCK.NEXT", "NEW", 0)
    before = used(server)

    pipeline = server.control.pipeline(transaction=False)
    for number in range(1, count + 1):
        pipeline.execute_command("LOCK.ACQUIRE", "k", f"{number:032}", 30_000, "WAIT", 600_000, "VIA", mailbox, number)
    pipeline.execute()

    size = (used(server) - before) / count
    server.control.execute_command("LOCK.NEXT", mailbox, 0, "CLOSE")
    return size


def waiting(server: Redis, command: str, count: int = 1_000) -> float:
    server.settle()
    before = used(server)
    with ExitStack() as stack:
        for number in range(count):
            connection = stack.enter_context(socket.create_connection(server.address))
            connection.sendall(packed(command, range(number, number + 1)))
        server.settle()
        # The server gives unused buffers of a connection back after some seconds.
        time.sleep(4)
        return (used(server) - before) / server.clients()[1]
