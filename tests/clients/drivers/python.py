"""The driver of the Python package. Its argument is the library, such as `redis` or `valkey.asyncio`."""

import asyncio
import os
import queue
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from importlib import import_module
from typing import Any

import redislock

LIBRARY, PACKAGE = import_module(sys.argv[1]), import_module(sys.argv[1].removesuffix(".asyncio"))
BLOCKING = LIBRARY is PACKAGE
clients: dict[str, Any] = {}
locks: dict[str, Any] = {}
notices: dict[str, Future[str]] = {}
orders: dict[str, asyncio.Task[None]] = {}
# A blocking program cancels by Ctrl-C, which reaches only the main thread.
for_main_thread: queue.SimpleQueue[tuple[Any, Future[bool]]] = queue.SimpleQueue()


async def call(method: Callable[..., Any], *words: str) -> Any:
    return await (asyncio.to_thread(method, *words) if BLOCKING else method(*words))


async def acquire(number: str, port: str, key: str, ttl: str, wait: str, *options: str) -> str:
    notices[number] = Future()
    lock = locks[number] = redislock.Lock(
        clients[port],
        key,
        timeout=None if "renew" in options else int(ttl) / 1000,
        blocking=wait != "0",
        blocking_timeout=int(wait) / 1000,
        thread_local=False,
        shared="shared" in options,
        limit=next((int(it.removeprefix("limit=")) for it in options if it.startswith("limit=")), None),
        session="session" in options,
        on_lost=lambda: notices[number].set_result("lost"),
    )
    if BLOCKING and "cancellable" in options:
        for_main_thread.put((lock, outcome := Future[bool]()))
        granted = await asyncio.wrap_future(outcome)
    else:
        granted = await call(lock.acquire)
    return f"granted {lock.fence}" if granted else "refused"


async def obey(number: str, verb: str, subject: str, *words: str) -> str:
    match verb:
        case "connect":
            # The client's own timeout and resends count for a request. Their defaults allow a minute, or no end.
            retry = LIBRARY.retry.Retry(PACKAGE.backoff.NoBackoff(), 1) if PACKAGE.__name__ == "redis" else None
            clients[subject] = LIBRARY.Redis(host="127.0.0.1", port=int(subject), socket_timeout=5, retry=retry)
            await call(clients[subject].ping)
        case "acquire":
            return await acquire(number, subject, *words)
        case "cancel" if not BLOCKING:
            orders[subject].cancel()
        case "cancel" if "cancellable" in orders[subject].get_name() and not orders[subject].done():
            signal.pthread_kill(MAIN, signal.SIGINT)
        case "renew":
            await call(locks[subject].reacquire)
        case "release":
            await call(locks[subject].release)
        case "guard":
            await call(locks[subject].guarded, "INCR", *words)
        case "check" if locks[subject].lost:
            return "lost"
        case "watch":
            return await asyncio.wrap_future(notices[subject])
    return "ok"


async def answer(number: str, *words: str) -> None:
    try:
        text = await obey(number, *words)
    except asyncio.CancelledError:
        text = "cancelled"
    except PACKAGE.exceptions.LockNotOwnedError:
        text = "lost"
    except Exception as error:
        text = f"error {type(error).__name__}: {error}"
    print(number, text, flush=True)


async def serve() -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(200))
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        orders[words[0]] = asyncio.create_task(answer(*words), name=" ".join(words))
    os._exit(0)


MAIN = threading.get_ident()
signal.signal(signal.SIGINT, signal.default_int_handler)
threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
while True:
    lock, outcome = for_main_thread.get()
    try:
        outcome.set_result(lock.acquire())
    except KeyboardInterrupt:
        outcome.cancel()
    except Exception as error:
        outcome.set_exception(error)
