"""The contestants of `make bench-peers` that are written in Python: `locks.py WHAT NAME URLS NUMBER`.

What it understands is said in contestants.py, which starts it. Everybody who wants the lock is a thread.
"""

import json
import os
import random
import sys
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from http.client import HTTPConnection
from typing import Any

KEY = "contested"
# The lease where none is asked for, in seconds. Nobody is to lose a lock in the middle of a measurement.
LEASE = 30
# Who has released the lock comes back within this time, at any moment. It is as long as the longest fixed pause of
# those who ask again and again: otherwise they would fall into step with each other.
RETURN = 0.1
# For how long each one works with the lock, so that all others wait again.
WORK = RETURN + 0.002
# Between two looks, or two who arrive.
STEP = 0.002
# For how long a hot key is held.
HOT_WORK = 0.001
# How many locks each of many workers takes in one batch.
LOCKS_PER_WORKER = 20

# A worker calls this for each `with`, as an application makes a new lock each time.
NewLock = Callable[[], AbstractContextManager[Any]]
# This is called once for each worker, which may need a connection of its own. The locks in Redis also take a key.
NewWorker = Callable[..., NewLock]


def client_of(url: str, client_class: Any) -> Any:
    """A client with its default settings, which differ if it is made from a URL."""
    if os.environ.get("FROM_URL"):
        return client_class.from_url(url)

    address = urllib.parse.urlsplit(url)
    return client_class(host=address.hostname, port=address.port)


def redislock_of(url: str, lease: int, session: bool = False) -> NewWorker:
    """The lock of the README, which is renewed in the background."""
    import redislock

    client = client_of(url, redislock.Redis)
    return lambda key=KEY: partial(client.lock, key, ttl=lease, session=session)


def redis_py_of(url: str, lease: int) -> NewWorker:
    import redis

    client = client_of(url, redis.Redis)
    return lambda key=KEY: partial(client.lock, key, timeout=lease)


def python_redis_lock_of(url: str, lease: int) -> NewWorker:
    import redis
    import redis_lock

    client = client_of(url, redis.Redis)
    return lambda key=KEY: partial(redis_lock.Lock, client, key, expire=lease)


def postgres_of(url: str, lease: int) -> NewWorker:
    return lambda: Postgres(url).lock


def etcd_of(url: str, lease: int) -> NewWorker:
    return lambda: Etcd(urllib.parse.urlsplit(url).netloc, lease).lock


class Postgres:
    """An advisory lock of a session. It ends with its connection, and knows no lease."""

    def __init__(self, url):
        import psycopg

        self.connection = psycopg.connect(url, autocommit=True)

    @contextmanager
    def lock(self) -> Iterator[None]:
        self.connection.execute("SELECT pg_advisory_lock(42)")
        yield
        self.connection.execute("SELECT pg_advisory_unlock(42)")


class Etcd:
    """The lock of etcd's own concurrency service, by its JSON interface. Its lease is kept alive, as its clients do."""

    def __init__(self, address, lease):
        self.address, self.connection = address, HTTPConnection(address)
        self.lease = self.ask("lease/grant", TTL=lease)["ID"]
        threading.Thread(target=self.keep_alive, args=[lease], daemon=True).start()

    def keep_alive(self, lease):
        other = HTTPConnection(self.address)
        while True:
            time.sleep(lease / 3)
            self.ask("lease/keepalive", other, ID=self.lease)

    def ask(self, path, connection=None, **body):
        connection = connection or self.connection
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        answer = connection.getresponse()
        text = answer.read()
        if answer.status != 200:
            raise RuntimeError(text.decode())
        return json.loads(text)

    @contextmanager
    def lock(self) -> Iterator[None]:
        # The name is any bytes, in Base64.
        key = self.ask("lock/lock", name="Y29udGVzdGVk", lease=self.lease)["key"]
        yield
        self.ask("lock/unlock", key=key)


CONTESTANTS: dict[str, Callable[[str, int], NewWorker]] = {
    "redislock": redislock_of,
    "redislock-session": partial(redislock_of, session=True),
    "redis-py": redis_py_of,
    "python-redis-lock": python_redis_lock_of,
    "PostgreSQL": postgres_of,
    "etcd": etcd_of,
}


def say(answer):
    print(json.dumps(answer), flush=True)


def alone(make: NewWorker) -> None:
    new_lock = make()
    say([])

    for order in sys.stdin:
        count, seconds = map(float, order.split())
        end = time.perf_counter() + seconds
        pairs: list[float] = []

        while len(pairs) < count and (start := time.perf_counter()) < end:
            with new_lock():
                pass
            pairs.append((time.perf_counter() - start) * 1e6)

        say(pairs)


def many(make: NewWorker, workers: int) -> None:
    factories = [make(f"free:{worker}") for worker in range(workers)]
    threads = ThreadPoolExecutor(workers)
    say([])

    def work(new_lock: NewLock) -> None:
        for _ in range(LOCKS_PER_WORKER):
            with new_lock():
                pass

    for order in sys.stdin:
        count, seconds = map(float, order.split())
        end = time.perf_counter() + seconds
        times: list[float] = []

        while len(times) < count and (start := time.perf_counter()) < end:
            list(threads.map(work, factories))
            times.append((time.perf_counter() - start) * 1e6 / (workers * LOCKS_PER_WORKER))

        say(times)


def take(make: NewWorker) -> None:
    new_lock = make()
    say([])
    sys.stdin.readline()

    with new_lock():
        say([])
        sys.stdin.readline()


class Line:
    """Those who want one lock, and what was seen of them."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.runs = threading.Event()
        # The requests that wait, in the order in which they were made.
        self.waiting: dict[int, None] = {}
        self.requests = self.grants = 0
        self.released: float | None = None
        # How long each hand-off took, and which part of the queue was passed over.
        self.hand_offs: list[list[float]] = []

    def turns(self, new_lock):
        """One of them: it asks, works, gives back, and comes again when somebody else has the lock."""
        while True:
            with self.changed:
                self.requests += 1
                request = self.requests
                self.waiting[request] = None
                self.changed.notify_all()

            with new_lock():
                hand_off = 0.0 if self.released is None else time.perf_counter() - self.released
                with self.changed:
                    if self.released is not None:
                        self.hand_offs.append([hand_off * 1e6, self.passed_over(request)])
                    del self.waiting[request]
                    self.grants += 1
                    mine = self.grants
                    self.changed.notify_all()

                time.sleep(WORK)
                self.runs.wait()
                self.released = time.perf_counter()

            with self.changed:
                self.changed.wait_for(lambda mine=mine: self.grants > mine)
            time.sleep(random.uniform(0, RETURN))

    def passed_over(self, request):
        return sum(other < request for other in self.waiting) / len(self.waiting)


def line(make: NewWorker, waiters: int) -> None:
    crowd = Line()
    for number in range(waiters + 1):
        threading.Thread(target=crowd.turns, args=[make()], daemon=True).start()
        with crowd.changed:
            while crowd.grants != 1 or crowd.requests <= number:
                crowd.changed.wait()
        # Each comes on a connection of its own, and they are to arrive in the order in which they ask.
        if number % (1 + waiters // 500) == 0:
            time.sleep(STEP)
    say([])
    for order in sys.stdin:
        count, seconds = map(float, order.split())
        crowd.hand_offs = []
        start = time.perf_counter()
        crowd.runs.set()
        # A few must be seen, though that takes longer; but not for ever.
        while len(crowd.hand_offs) < count:
            taken = time.perf_counter() - start
            if taken > seconds * (1 if len(crowd.hand_offs) >= count // 8 else 5):
                break
            time.sleep(STEP)
        crowd.runs.clear()
        say(crowd.hand_offs)


def hot(make: NewWorker, workers: int) -> None:
    factories = [make() for _ in range(workers)]
    say([])
    _, seconds = map(float, sys.stdin.readline().split())
    end = time.perf_counter() + seconds
    waits: list[float] = []

    def work(new_lock: NewLock) -> None:
        while (start := time.perf_counter()) < end:
            with new_lock():
                waits.append((min(time.perf_counter(), end) - start) * 1e6)
                time.sleep(HOT_WORK)

    threads = [threading.Thread(target=work, args=[new_lock]) for new_lock in factories]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    say(waits)
    sys.stdin.readline()


def end_with(error):
    """One who fails would be missing in the queue."""
    sys.excepthook(error.exc_type, error.exc_value, error.exc_traceback)
    os._exit(1)


if __name__ == "__main__":
    what, name, urls, number = sys.argv[1:]
    threading.stack_size(256 * 1024)
    threading.excepthook = end_with
    make = CONTESTANTS[name](urls, int(number) // 1000 if what == "take" else LEASE)
    {
        "alone": lambda: alone(make),
        "many": lambda: many(make, int(number)),
        "take": lambda: take(make),
        "line": lambda: line(make, int(number)),
        "hot": lambda: hot(make, int(number)),
    }[what]()
