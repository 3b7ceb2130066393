"""The Python recipes of docs/patterns.md do what the page says.

test_workers.py has those for SIGTERM, and test_leader.py has the leader election.
"""

import getpass
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Barrier
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pymysql
import pytest
import redis
import redislock
from conftest import port_of

from kit.paths import ROOT
from kit.resp import Connection
from kit.server import Server
from kit.waiting import until

PAGE = (ROOT / "docs/patterns.md").read_text()
OWN_SECTIONS, _ = PAGE.split("\n## Is my lock released on SIGTERM?\n")
RECIPES = re.findall(r"```python\n(.*?)```", OWN_SECTIONS, re.DOTALL)
ORDER, SEMAPHORE, CACHE, WAITING, TRANSACTION, FENCING, CALLED_SERVICE = RECIPES
[COLUMNS] = re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL)

# How many requests want the same lock at once.
CALLERS = 8


@pytest.fixture
def client() -> Iterator[redislock.Redis]:
    with Server() as server, redislock.Redis(port=server.port) as client:
        yield client


@pytest.fixture(scope="module")
def mariadb() -> Iterator[Path]:
    """The socket of a MariaDB server. Its `rowcount` leaves out rows that an update has found but not changed."""
    with tempfile.TemporaryDirectory(prefix="redislock-") as folder:
        socket = Path(folder) / "socket"
        options = [f"--datadir={folder}", f"--socket={socket}", f"--user={getpass.getuser()}"]
        command = ["/usr/sbin/mariadbd", "--no-defaults", "--skip-networking", "--skip-grant-tables", *options]

        # Newer versions of MariaDB refuse an update after an outdated read. MySQL and the older ones allow it.
        command.append("--loose-innodb-snapshot-isolation=OFF")

        with subprocess.Popen(command) as server:
            try:
                until(lambda: socket.exists() or server.poll() is not None, "MariaDB starts", 120)
                yield socket
            finally:
                server.kill()


@pytest.fixture
def database(mariadb: Path) -> Iterator[pymysql.Connection]:
    """A database in which account 7 has a balance of 100."""
    with closing(pymysql.connect(unix_socket=str(mariadb))) as database:
        query(database, "CREATE OR REPLACE DATABASE bank")
        database.select_db("bank")

        query(database, "CREATE TABLE account AS SELECT 7 AS id, 100 AS balance")
        query(database, COLUMNS)
        yield database


@pytest.fixture
def other_database(mariadb: Path, database: pymysql.Connection) -> Iterator[pymysql.Connection]:
    """A second connection to that database."""
    with closing(pymysql.connect(unix_socket=str(mariadb), database="bank")) as other:
        yield other


def query(database: pymysql.Connection, statement: str) -> Any:
    """Runs and commits a statement, and returns its first row."""
    with database.cursor() as cursor:
        cursor.execute(statement)
        database.commit()

        return cursor.fetchone()


def test_a_semaphore_leaves_the_other_permits(client: redislock.Redis) -> None:
    granted: dict[int, bool] = {}

    def ask_for_more() -> None:
        for permits in (5, 4):
            lock = client.lock("lock:gigabytes", timeout=60, limit=10, permits=permits)
            granted[permits] = lock.acquire(blocking=False)

    exec(SEMAPHORE, {"client": client, "do_one_step": ask_for_more})

    assert granted == {5: False, 4: True}


def cache_reader(code: str, client: redislock.Redis, compute: Mock) -> Callable[[], bytes]:
    """The function that the recipe defines."""
    names: dict[str, Any] = {"client": client, "compute_report": compute}
    exec(code, names)

    return names["get_report"]


def call_behind_a_holder(client: redislock.Redis, key: str, call: Callable[[], Any]) -> list[Future[Any]]:
    """Holds a lock until all callers wait for it, and then lets them finish."""
    with ThreadPoolExecutor(CALLERS) as threads, client.lock(key):
        calls = [threads.submit(call) for _ in range(CALLERS)]
        until(lambda: client.info("lock")["lock_waiters"] == CALLERS, "all callers wait")

    return calls


def test_concurrent_cache_misses_compute_the_value_once(client: redislock.Redis) -> None:
    compute = Mock(return_value=b"figures")

    calls = call_behind_a_holder(client, "lock:report", cache_reader(CACHE, client, compute))

    assert [call.result() for call in calls] == [b"figures"] * CALLERS
    assert compute.call_count == 1


def test_without_the_second_read_each_cache_miss_computes(client: redislock.Redis) -> None:
    mistake = CACHE.replace('        report = client.get("report")', "")
    compute = Mock(return_value=b"figures")

    call_behind_a_holder(client, "lock:report", cache_reader(mistake, client, compute))

    assert compute.call_count == CALLERS


def test_the_next_holder_fills_the_cache_after_a_failure(client: redislock.Redis) -> None:
    compute = Mock(side_effect=[RuntimeError("the database is down"), b"figures"])

    calls = call_behind_a_holder(client, "lock:report", cache_reader(CACHE, client, compute))

    assert [call.result() for call in calls if not call.exception()] == [b"figures"] * (CALLERS - 1)
    assert compute.call_count == 2


def test_a_cache_hit_takes_no_lock(client: redislock.Redis) -> None:
    get_report = cache_reader(CACHE, client, Mock(return_value=b"figures"))

    assert get_report() == b"figures"
    assert get_report() == b"figures"
    assert client.info("lock")["lock_releases"] == 1


def order_placer(code: str, client: redislock.Redis, charge: Mock) -> Callable[[str], None]:
    """The function that the recipe defines, with an empty store."""
    stored: set[str] = set()
    names: dict[str, Any] = {
        "client": client,
        "charge": charge,
        "is_stored": stored.__contains__,
        "store_and_commit": stored.add,
    }
    exec(code, names)

    return names["place_order"]


def test_concurrent_and_later_requests_place_one_order(client: redislock.Redis) -> None:
    charge = Mock()
    place_order = order_placer(ORDER, client, charge)

    calls = call_behind_a_holder(client, "lock:order:42", lambda: place_order("42"))
    place_order("42")
    place_order("43")

    assert [call.exception() for call in calls] == [None] * CALLERS
    assert [call.args for call in charge.call_args_list] == [("42",), ("43",)]


def test_without_the_check_each_request_places_an_order(client: redislock.Redis) -> None:
    charge = Mock()
    place_order = order_placer(ORDER.replace("is_stored(order_id)", "False"), client, charge)

    call_behind_a_holder(client, "lock:order:42", lambda: place_order("42"))

    assert charge.call_count == CALLERS


def test_an_order_whose_charge_has_failed_can_be_placed_again(client: redislock.Redis) -> None:
    charge = Mock(side_effect=[RuntimeError("declined"), None])
    place_order = order_placer(ORDER, client, charge)

    with pytest.raises(RuntimeError, match="declined"):
        place_order("42")
    place_order("42")

    assert charge.call_count == 2


def test_waiters_for_a_holder_go_on_together_after_its_release(client: redislock.Redis) -> None:
    # The barrier opens only if all have the lock at the same time.
    code = WAITING.replace("pass", "barrier.wait()")
    barrier = Barrier(CALLERS, timeout=60)

    calls = call_behind_a_holder(client, "lock:import", lambda: exec(code, {"client": client, "barrier": barrier}))

    assert [call.exception() for call in calls] == [None] * CALLERS
    assert not client.exists("lock:import")


def test_a_wait_for_a_holder_also_ends_when_its_lease_expires(client: redislock.Redis) -> None:
    client.execute_command("LOCK.ACQUIRE", "lock:import", "job", 120_000)

    with ThreadPoolExecutor() as threads:
        wait = threads.submit(exec, WAITING, {"client": client})
        until(lambda: client.info("lock")["lock_waiters"] == 1, "the caller waits")

        client.execute_command("LOCK.RENEW", "lock:import", "job", 1)
        wait.result(timeout=60)

    assert not client.exists("lock:import")


def run_concurrently(code: str, client: redislock.Redis, anna: pymysql.Connection, ben: pymysql.Connection) -> None:
    """Anna runs the code. Right before her commit, Ben runs it, too, until he must wait for the lock or for her row."""
    bens_runs: list[Future[None]] = []

    def is_ben_waiting() -> bool:
        with anna.cursor() as cursor:
            updates = cursor.execute("SELECT id FROM information_schema.processlist WHERE info LIKE 'UPDATE%'")

        return updates == 1 or client.info("lock")["lock_waiters"] == 1

    with ThreadPoolExecutor() as threads:

        def commit_late() -> None:
            bens_runs.append(threads.submit(exec, code, {"client": client, "database": ben}))
            until(is_ben_waiting, "Ben waits")
            anna.commit()

        exec(code, {"client": client, "database": SimpleNamespace(cursor=anna.cursor, commit=commit_late)})

    [bens_run] = bens_runs
    bens_run.result()


def test_a_transaction_inside_the_lock_loses_no_update(
    client: redislock.Redis, database: pymysql.Connection, other_database: pymysql.Connection
) -> None:
    run_concurrently(TRANSACTION, client, database, other_database)

    assert query(database, "SELECT balance FROM account") == (80,)


def test_a_commit_after_the_release_loses_an_update(
    client: redislock.Redis, database: pymysql.Connection, other_database: pymysql.Connection
) -> None:
    mistake = TRANSACTION.replace("    database.commit()", "database.commit()")

    run_concurrently(mistake, client, database, other_database)

    assert query(database, "SELECT balance FROM account") == (90,)


def test_a_read_before_the_lock_loses_an_update(
    client: redislock.Redis, database: pymysql.Connection, other_database: pymysql.Connection
) -> None:
    mistake = f"database.cursor().execute('SELECT id FROM account')\n{TRANSACTION}"

    run_concurrently(mistake, client, database, other_database)

    assert query(database, "SELECT balance FROM account") == (90,)


def test_fencing_refuses_a_write_after_that_of_a_later_holder(
    client: redislock.Redis, database: pymysql.Connection
) -> None:
    names: dict[str, Any] = {"client": client, "database": database}

    exec(FENCING, names)
    assert query(database, "SELECT balance, fence FROM account") == (90, client.info("lock")["lock_last_fence"])

    query(database, "UPDATE account SET balance = 80, fence = 2 * fence")
    with pytest.raises(RuntimeError, match="a later holder"):
        exec(FENCING, names)

    assert query(database, "SELECT balance FROM account") == (80,)


def test_fencing_accepts_the_same_write_twice_from_one_holder(
    client: redislock.Redis, database: pymysql.Connection
) -> None:
    start, header, write = re.split(r"(?m)^(with .*\n)", FENCING)

    exec(start + header + write + write, {"client": client, "database": database})

    assert query(database, "SELECT balance FROM account") == (90,)


def call_service(client: redislock.Redis, owner: str, step: Callable[[], object]) -> None:
    """Runs the recipe as another process would, with a plain client of its own."""
    with redis.Redis(port=port_of(client)) as own_client:
        names: dict[str, Any] = {"client": own_client, "do_one_step": step}
        exec(CALLED_SERVICE, names)

        names["reserve_stock"]("lock:stock", owner)


def hold_count(client: redislock.Redis) -> int:
    with closing(Connection(port_of(client))) as connection:
        *_, [holder] = connection.call("LOCK.INFO", "lock:stock")

    return int(holder[holder.index("holds") + 1])


def test_a_called_service_passes_the_waiters_and_leaves_the_lock_to_its_caller(client: redislock.Redis) -> None:
    counts: list[int] = []

    with ThreadPoolExecutor() as threads, client.lock("lock:stock") as lock:
        rival = threads.submit(client.lock("lock:stock", timeout=60).acquire)
        until(lambda: client.info("lock")["lock_waiters"] == 1, "the rival waits")

        call_service(client, lock.local.token.decode(), lambda: counts.append(hold_count(client)))
        with pytest.raises(RuntimeError, match="sold out"):
            call_service(client, lock.local.token.decode(), Mock(side_effect=RuntimeError("sold out")))

        assert counts == [2]
        assert hold_count(client) == 1
        assert lock.owned()

    assert rival.result()


def test_a_called_service_does_not_work_for_a_caller_without_the_lock(client: redislock.Redis) -> None:
    step = Mock()
    with client.lock("lock:stock") as lock:
        owner = lock.local.token.decode()

    with pytest.raises(RuntimeError, match="does not hold"):
        call_service(client, owner, step)

    step.assert_not_called()
    assert not client.exists("lock:stock")


def test_the_release_of_the_caller_also_ends_the_hold_of_the_service(client: redislock.Redis) -> None:
    lock = client.lock("lock:stock")
    lock.acquire()

    def let_the_caller_give_up() -> None:
        lock.release()
        assert not client.exists("lock:stock")

    call_service(client, lock.local.token.decode(), let_the_caller_give_up)
