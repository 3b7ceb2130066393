"""The driver of the Python package. Its argument is the library, such as `redis` or `valkey.asyncio`."""

import asyncio
import ctypes
import logging
import os
import queue
import signal
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

import redislock
from redislock._connecting import server_state
from redislock._runtimes import tasks, thread_runtime, threads

LIBRARY = import_module(sys.argv[1])
PACKAGE = import_module(sys.argv[1].removesuffix(".asyncio"))
BLOCKING = LIBRARY is PACKAGE
READY_THREADS = 220

clients: dict[str, Any] = {}
retry_times: dict[str, float] = {}
locks: dict[str, Any] = {}
notices: dict[str, Future[str]] = {}
orders: dict[str, asyncio.Task[None]] = {}
# A blocking program cancels by Ctrl-C, which reaches only the main thread.
for_main_thread: queue.SimpleQueue[tuple[Any, Future[bool]]] = queue.SimpleQueue()


async def call(method: Callable[..., Any], *words: object) -> Any:
    return await (asyncio.to_thread(method, *words) if BLOCKING else method(*words))


def option(name: str, options: tuple[str, ...]) -> str | None:
    return next((it.removeprefix(f"{name}=") for it in options if it.startswith(f"{name}=")), None)


def settings_for(options: tuple[str, ...]) -> dict[str, Any]:
    if "defaults" in options:
        return {}
    if "few-retries" in options:
        return {"retry": LIBRARY.retry.Retry(PACKAGE.backoff.NoBackoff(), 0)}

    # The client's own timeout and resends count for a request. Their defaults allow a minute, or no end.
    timeout = int(option("timeout", options) or 5000) / 1000
    return {"socket_timeout": timeout, "retry": LIBRARY.retry.Retry(PACKAGE.backoff.NoBackoff(), 1)}


def login(name: str, options: tuple[str, ...]) -> dict[str, str]:
    """The arguments for the option `name=USER:PASSWORD`, if there is one."""
    text = option(name, options)
    return dict(zip(["username", "password"], text.split(":"), strict=True)) if text else {}


def sentinel_settings(settings: dict[str, Any], options: tuple[str, ...]) -> dict[str, Any]:
    # These are the settings that the library would choose by itself.
    timeouts = {name: value for name, value in settings.items() if name.startswith("socket_")}
    return timeouts | login("sentinel_login", options)


def new_client(port: int, options: tuple[str, ...]) -> Any:
    settings = settings_for(options)
    others = option("others", options)
    addresses = [("127.0.0.1", it) for it in [port, *map(int, others.split(",") if others else [])]]

    if primary := option("sentinel", options):
        sentinel = LIBRARY.Sentinel(addresses, sentinel_kwargs=sentinel_settings(settings, options), **settings)
        return sentinel.master_for(primary, **login("login", options))
    if "cluster" in options:
        cluster = LIBRARY.RedisCluster if PACKAGE.__name__ == "redis" else LIBRARY.ValkeyCluster
        return cluster(startup_nodes=[LIBRARY.cluster.ClusterNode(*address) for address in addresses], **settings)

    single = LIBRARY.Redis
    if PACKAGE.__name__ == "redis":
        single = redislock.Redis if BLOCKING else redislock.asyncio.Redis

    if "url" in options:
        return single.from_url(f"redis://127.0.0.1:{port}")
    return single(host="127.0.0.1", port=port, db=int(option("db", options) or 0), **settings)


async def connect(port: str, *options: str) -> str:
    if retry_for := option("retry_for", options):
        retry_times[port] = int(retry_for) / 1000

    clients[port] = await asyncio.to_thread(new_client, int(port), options)
    await call(clients[port].ping)

    greeting = "ok with=url,few-retries,timeout,retry_for,owned,log,python,db,owner,resizable,takeover,login"
    greeting += " without=takeover-deadline"
    has_no_retries = "url" in options or ("defaults" in options and PACKAGE.__name__ == "valkey")
    return f"{greeting} fails-fast" if has_no_retries else greeting


async def close(client: Any) -> None:
    # Only the package's own clients end their waits when they close. This does the same for any other client.
    if not isinstance(client, redislock.Redis | redislock.asyncio.Redis):
        if BLOCKING:
            await asyncio.to_thread(thread_runtime.run, server_state.finish(client, threads.scheduler_of_process))
        else:
            await server_state.finish(client, tasks.scheduler_of_loop)

    await call(client.close if BLOCKING else client.aclose)


async def first_holder(port: str, key: str) -> str:
    lock = redislock.Lock(clients[port], key, retry_for=retry_times.get(port))
    holders: list[redislock.Holder] = await call(lock.holders)
    if not holders:
        return "free"

    holder = holders[0]
    times = [None if seconds is None else round(seconds * 1000) for seconds in (holder.age, holder.time_left)]
    fields = [holder.fence, holder.host, holder.process, *times, holder.label or None]
    if holder.permits > 1:
        fields.append(f"permits={holder.permits}")
    return " ".join(["held", *("-" if field is None else str(field) for field in fields)])


async def acquire(number: str, port: str, key: str, ttl: str, wait: str, *options: str) -> str:
    notices[number] = Future()
    also = option("also", options)
    limit = option("limit", options)
    lock = locks[number] = redislock.Lock(
        clients[port],
        [key, also] if also else key,
        timeout=None if "renew" in options else int(ttl) / 1000,
        ttl=int(ttl) / 1000 if "renew" in options else None,
        blocking=wait != "0",
        blocking_timeout=None if wait == "python" else int(wait) / 1000,
        retry_for=retry_times.get(port),
        thread_local=False,
        shared="shared" in options,
        limit=int(limit) if limit else None,
        permits=int(option("permits", options) or 1),
        session="session" in options,
        label=option("label", options),
        on_lost=lambda: notices[number].set_result("lost"),
    )

    if BLOCKING and "cancellable" in options:
        outcome = Future[bool]()
        for_main_thread.put((lock, outcome))
        granted = await asyncio.wrap_future(outcome)
    else:
        granted = await call(partial(lock.acquire, token=option("owner", options)))
    return f"granted {lock.fence}" if granted else "refused"


async def take_over(number: str, port: str, key: str, owner: str, ttl: str) -> str:
    lock = locks[number] = redislock.Lock(clients[port], key, timeout=int(ttl) / 1000, thread_local=False)
    lock.local.token = owner
    await call(lock.reacquire)

    # Such a lock does not know its fencing token.
    [holder] = await call(lock.holders)
    return f"granted {holder.fence}"


async def obey(number: str, verb: str, subject: str, *words: str) -> str:
    match verb:
        case "connect":
            return await connect(subject, *words)
        case "close":
            await close(clients[subject])
        case "get":
            await call(clients[subject].get, *words)
        case "holders":
            return await first_holder(subject, *words)
        case "acquire":
            return await acquire(number, subject, *words)
        case "takeover":
            return await take_over(number, subject, *words)
        case "cancel" if not BLOCKING:
            orders[subject].cancel()
        case "cancel" if "cancellable" in orders[subject].get_name() and not orders[subject].done():
            signal.pthread_kill(MAIN, signal.SIGINT)
        case "renew" if words:
            await call(partial(locks[subject].extend, int(words[0]) / 1000, replace_ttl=True))
        case "renew" if locks[subject].timeout is None:
            # As in redis-py, `reacquire` refuses a lock without a timeout.
            await call(locks[subject].do_extend, locks[subject].ttl, True)
        case "renew":
            await call(locks[subject].reacquire)
        case "release":
            await call(locks[subject].release)
        case "guard":
            await call(locks[subject].guarded, "INCR", *words)
        case "check" if locks[subject].lost:
            return "lost"
        case "owned" if not await call(locks[subject].owned):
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
    # It starts a thread only when none is idle.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(20_000))
    if BLOCKING:
        # Starting a thread blocks this loop. On a busy machine, an order behind a burst would wait for that.
        all_started = threading.Barrier(READY_THREADS)
        await asyncio.gather(*(asyncio.to_thread(all_started.wait) for _ in range(READY_THREADS)))

    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while words := (await lines.readline()).decode().split():
        orders[words[0]] = asyncio.create_task(answer(*words), name=" ".join(words))
        # Orders that have arrived together must not hold up those that are under way.
        await asyncio.sleep(0)
    os._exit(0)


def acquire_in_main_thread() -> None:
    lock, outcome = for_main_thread.get()
    try:
        outcome.set_result(lock.acquire())
    except KeyboardInterrupt:
        outcome.cancel()
    except Exception as error:
        outcome.set_exception(error)


def log_release(event: redislock.Event) -> None:
    if event.kind == "released":
        sys.stderr.write(f"released {event.name}\n")


logging.basicConfig()
redislock.set_metrics_hook(log_release)
# Ten thousand threads must fit into the address space that a container allows.
threading.stack_size(512 * 1024)
# Since Linux 6.16 a process on two cores has 16 hash buckets for its sleeping threads. With ten thousand of them, each
# wake-up would search a long list. Older kernels refuse the call.
PR_FUTEX_HASH = 78
PR_FUTEX_HASH_SET_SLOTS = 1
if sys.platform == "linux":
    ctypes.CDLL(None).prctl(PR_FUTEX_HASH, PR_FUTEX_HASH_SET_SLOTS, 16_384, 0, 0)

MAIN = threading.get_ident()
signal.signal(signal.SIGINT, signal.default_int_handler)
threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
while True:
    # A cancellation may come right after its acquisition has ended.
    with suppress(KeyboardInterrupt):
        acquire_in_main_thread()
