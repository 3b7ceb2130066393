"""Servers and programs for the tests of the manual's examples."""

import contextlib
import os
import subprocess
import tempfile

import pytest
import redis

from kit.paths import ROOT, VERSIONS
from kit.server import Server

# Where clients/node/build.sh has installed the package, beside the libraries that it works with.
NODE = ROOT / "target/clients-node/installed"


@contextlib.contextmanager
def serve(version, *settings):
    """A server whose module has these settings. Yields a client that knows its port."""
    with Server(version, settings=settings) as server, redis.Redis(port=server.port, decode_responses=True) as client:
        yield client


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
