"""The examples of the README and of all public names run as they stand."""

import ast
import asyncio
import doctest
import inspect
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from functools import partialmethod
from pathlib import Path

import pytest
import redis
from kit.paths import VERSIONS
from kit.waiting import until
from servers import Server

import redislock
import redislock.asyncio
import redislock.testing

README = Path(__file__).parents[1].joinpath("README.md").read_text()
EXAMPLES = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
FIXTURE = next(example for example in EXAMPLES if "pytest" in example)
SENTINEL = next(example for example in EXAMPLES if "Sentinel" in example)
FASTAPI = next(example for example in EXAMPLES if "fastapi" in example)
# tests/recipes/test_migration_checklist.py runs these settings.
DJANGO = next(example for example in EXAMPLES if "CACHES" in example)


@pytest.fixture
def output_of(server, monkeypatch, capsys):
    """Runs a program whose clients name no server."""
    for client in (redis.Redis, redis.asyncio.Redis):
        monkeypatch.setattr(client, "__init__", partialmethod(client.__init__, port=server.port))

    def run(program: str) -> str:
        if "guarded" in program and not server.guards:
            with pytest.raises(redis.ResponseError, match="needs Redis 7"):
                exec(program, {})
        else:
            exec(program, {})
            assert server.admin.getdel("stock:apples") == ("-1" if "guarded" in program else None)
        assert server.admin.dbsize() == 0
        return capsys.readouterr().out

    return run


@pytest.mark.parametrize(
    "number", [number for number, example in enumerate(EXAMPLES) if example not in (FIXTURE, SENTINEL, FASTAPI, DJANGO)]
)
def test_readme(output_of, server, number):
    example = EXAMPLES[number]
    is_refused = "guarded" in example and not server.guards

    assert output_of(example) or is_refused


def test_the_unit_test_of_the_readme(tmp_path):
    (tmp_path / "test_export.py").write_text(FIXTURE)
    subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, check=True)


def test_fastapi_serves_more_requests_for_one_key_than_it_has_threads(one_server):
    program = {}
    exec(FASTAPI.replace("Redis()", f"Redis(port={one_server.port})"), program)
    fences = []

    async def post():
        messages = []

        async def send(message):
            messages.append(message)
            if message["type"] == "http.response.start":
                fences.extend(holder["fence"] for holder in one_server.holders("lock:order:42"))

        request = {"type": "http", "method": "POST", "path": "/orders/42/ship", "headers": [], "query_string": b""}
        await program["app"](request, asyncio.Event().wait, send)
        return messages[-1]["body"]

    async def main():
        async with program["client"]:
            return await asyncio.wait_for(asyncio.gather(*(post() for _ in range(200))), 120)

    assert asyncio.run(main()) == [b'{"shipped":42}'] * 200
    assert len(set(fences)) == 200, "each request has held the lock alone"
    assert not one_server.holders("lock:order:42")


def test_the_sentinel_example_of_the_readme_outlasts_a_silent_sentinel(proxy, capsys):
    proxy.silent = True

    with Server(VERSIONS[0], "--requirepass", "a-long-password") as primary:
        config = f"""
            requirepass a-sentinel-password
            sentinel monitor locks 127.0.0.1 {primary.port} 1
            sentinel auth-pass locks a-long-password
        """
        with Server(VERSIONS[0], is_sentinel=True, config=config) as sentinel:
            addresses = [("127.0.0.1", proxy.port), ("127.0.0.1", sentinel.port)]
            program, replaced = re.subn(r"addresses = .*", f"addresses = {addresses}", SENTINEL)
            assert replaced == 1
            exec(program, {})

    assert "survives" in capsys.readouterr().out


def test_the_timeouts_of_the_readme_outlast_a_silent_replica():
    timeouts = ast.literal_eval(re.search(r"timeouts = (.*)", SENTINEL)[1])
    settings = ("replicas", 2, "quarantine-time", 1000, "sync-long-leases", "yes")

    with ExitStack() as stack:
        primary = stack.enter_context(Server(settings=settings))
        follow = f"replicaof 127.0.0.1 {primary.port}"
        replicas = [stack.enter_context(Server(config=follow, settings=settings)) for _ in range(2)]
        client = stack.enter_context(redislock.Redis(port=primary.port, retry=None, **timeouts))

        until(lambda: primary.call("WAIT", 2, 100) == 2 and primary.admin.info("replication")["connected_slaves"] == 2)
        assert client.lock("before", timeout=600, retry_for=60).acquire(blocking_timeout=60)
        replicas[0].process.send_signal(signal.SIGSTOP)

        # The server's own reply must arrive, and not the client's TimeoutError.
        with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
            client.execute_command("LOCK.ACQUIRE", "long", "owner", 600_000)
        assert client.lock("after", timeout=600).acquire(blocking_timeout=60)


def test_the_links_of_the_readme_lead_to_files():
    links = re.findall(r"\]\((?!#|https://)([^#)]+)", README)
    assert links
    assert "../" not in README
    assert [link for link in links if not Path(__file__).parents[1].joinpath(link).exists()] == []


def test_one_import_is_enough_for_asyncio():
    subprocess.run([sys.executable, "-c", "import redislock; redislock.asyncio.Lock"], check=True)


def public_names():
    for module in (redislock, redislock.asyncio, redislock.testing):
        yield module.__name__, module
        for name in module.__all__:
            kind = getattr(module, name)
            yield f"{module.__name__}.{name}", kind
            for member, value in inspect.getmembers(kind) if inspect.isclass(kind) else []:
                function = value.fget if isinstance(value, property) and module is redislock else value
                ours = inspect.isfunction(function) and function.__module__.startswith("redislock")
                if ours and (member == "__call__" or not member.startswith("_")):
                    yield f"{module.__name__}.{name}.{member}", value


DOCUMENTED = {name: value for name, value in public_names() if ">>>" in inspect.getdoc(value)}


@pytest.mark.parametrize("name", DOCUMENTED)
def test_docstrings(one_server, name):
    loop = asyncio.new_event_loop()
    kind = redislock.asyncio.Redis if "asyncio" in name else redislock.Redis
    client = kind(port=one_server.port)
    known = {"redislock": redislock, "client": client, "url": one_server.url, "run": loop.run_until_complete}
    # doctest knows no `await` outside of functions.
    text = re.sub(r"(?<=>>> )await (.*)", r"run(\1)", inspect.getdoc(DOCUMENTED[name]))
    result = doctest.DocTestRunner().run(doctest.DocTestParser().get_doctest(text, known, name, None, None))
    if "asyncio" in name:
        loop.run_until_complete(client.aclose())
    loop.close()
    assert result.attempted > 0
    assert result.failed == (name.endswith("guarded") and not one_server.guards)


PROGRAM = """
import threading
import redis
import redislock
client = redis.Redis(port=PORT)
total = 0
def add():
    global total
    for _ in range(20):
        with client.lock("total", timeout=10, sleep=0.001, blocking_timeout=30) as lock:
            seen = total
            lock.extend(5)
            total = seen + 1
threads = [threading.Thread(target=add) for _ in range(4)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
lock = client.lock("total", timeout=10)
print(total, lock.locked(), lock.acquire(blocking=False), lock.owned(), client.type("total"))
client.delete("total")
try:
    lock.release()
except redis.exceptions.LockNotOwnedError as error:
    print(error, error.lock_name)
"""


def test_a_program_changes_in_one_line(one_server, capsys):
    """It was written for redis-py's Lock, and does the same with ours."""
    program = PROGRAM.replace("PORT", str(one_server.port))
    exec(program, {})
    before = capsys.readouterr().out
    exec(program.replace("client = redis.Redis(", "client = redislock.Redis("), {})
    after = capsys.readouterr().out
    assert "b'string'" in before

    expected = before.replace("b'string'", "b'redislock'")
    assert after == expected.replace("owned", "owned: 'total' is lost, since the server no longer has it")
