"""Servers and programs for the tests of the recipes and of the change-over."""

import contextlib
import os
import random
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import pytest
import redis

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", ROOT / "target/servers")).resolve()
MODULE = Path(os.environ.get("REDISLOCK_MODULE", TARGET / "release/libredislock.so")).resolve()
PROGRAM = TARGET / "debug/redislock"
# Where the tests of the Node.js package have installed it, beside the libraries that it works with.
NODE = ROOT / "target/clients-node/installed"
VERSIONS = os.environ.get("REDISLOCK_SERVERS", "default").split(",")


def free_port():
    """One of this suite's own. A port that the system chooses may go to another program before the server has it."""
    while True:
        port = random.randrange(10_900, 10_950)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


@contextlib.contextmanager
def serve(version, *settings):
    """A server whose module has these settings. Yields a client that knows its port."""
    port = free_port()
    with tempfile.TemporaryDirectory(prefix="redislock-") as folder:
        binary = str(SERVERS / version / "redis-server")
        options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", folder]
        command = [binary, *options, "--loadmodule", str(MODULE), *settings]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        client = redis.Redis(port=port, decode_responses=True, retry=None)
        try:
            until(lambda: process.poll() is not None or answers(client))
            assert process.poll() is None, f"{version} does not start"
            yield client
        finally:
            client.close()
            process.kill()
            process.wait()


def answers(client):
    with contextlib.suppress(redis.ConnectionError):
        return client.ping()


def until(condition, seconds=30):
    """Waits for something that must come true soon."""
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "it did not come true"
        time.sleep(0.01)


def port_of(client):
    return client.connection_pool.connection_kwargs["port"]


def node(code, client, *arguments):
    """Starts a program for Node.js that finds the package and the libraries by their names."""
    with tempfile.TemporaryFile("w+") as program:
        program.write(code)
        program.seek(0)
        return start(["node", "--input-type=module", "-", *arguments], client, stdin=program, cwd=NODE)


def start(command, client, **options):
    url = f"redis://127.0.0.1:{port_of(client)}"
    environment = os.environ | {"REDIS_URL": url, "REDISLOCK_NODES": url}
    words = [str(word) for word in command]
    return subprocess.Popen(
        words, env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
    )


def output(process, seconds=240):
    """What a program printed. It must have ended well."""
    printed, _ = process.communicate(timeout=seconds)
    assert process.returncode == 0, printed
    return printed


@pytest.fixture(params=VERSIONS)
def mixed(request):
    """A server on which locks of old clients count."""
    with serve(request.param, "foreign-locks", "yes") as client:
        yield client


@pytest.fixture(scope="session")
def mixed_first():
    """The same on one server only, for programs that are slow to start."""
    with serve(VERSIONS[0], "foreign-locks", "yes") as client:
        yield client
