"""The forms of an address, with IPv4 and IPv6."""

import subprocess
from contextlib import ExitStack
from typing import NamedTuple

import pytest
from support import Worker
from versions import with_each_library, with_each_php

from kit.ports import reserved_port
from kit.server import Server

BOTH_FAMILIES = "bind 127.0.0.1 ::1"
FIND_PRIMARY = r"Redislock\Sentinel::primary('locks', [$address], $context)"


class Deployment(NamedTuple):
    """A primary, and a Sentinel that knows it by its IPv6 address."""

    primary: Server
    sentinel: Server
    tls_port: int
    certificate: str


def deploy(stack: ExitStack, certified: str = "IP:::1,IP:127.0.0.1,DNS:localhost") -> Deployment:
    primary = stack.enter_context(Server(config=BOTH_FAMILIES))
    command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN=any -addext subjectAltName={certified}"
    subprocess.run(
        [*command.split(), "-keyout", "key", "-out", "cert"], cwd=primary.folder, capture_output=True, check=True
    )

    tls_port = stack.enter_context(reserved_port())
    config = f"""
        {BOTH_FAMILIES}
        unixsocket {primary.folder}/[a].socket
        tls-port {tls_port}
        tls-cert-file {primary.folder}/cert
        tls-key-file {primary.folder}/key
        tls-auth-clients no
        sentinel monitor locks ::1 {primary.port} 1
    """
    sentinel = stack.enter_context(Server(is_sentinel=True, config=config))

    return Deployment(primary, sentinel, tls_port, str(primary.folder / "cert"))


def find_primary(worker: Worker, address: str, **context: object) -> object:
    """Returns the primary's host and port, or the warnings and the error."""
    worker.define(address=address, context=context)

    # A Sentinel gets only half a second, so a busy machine may need several attempts.
    return worker.run(f"""
        $problems = '';
        set_error_handler(function ($level, $message) use (&$problems) {{ $problems .= $message; }});

        for ($attempt = 0; $attempt < 10; $attempt++) {{
            try {{
                return {FIND_PRIMARY};
            }} catch (RedisException $error) {{
                $problems .= $error->getMessage();
            }}
        }}

        return $problems
    """)


@with_each_php
@with_each_library
def test_a_lock_through_a_sentinel_with_tls_and_ipv6(stack: ExitStack, php: str, library: str) -> None:
    deployment = deploy(stack)
    worker = Worker(stack, php)
    worker.define(address=f"tls://[::1]:{deployment.tls_port}", context={"stream": {"cafile": deployment.certificate}})
    connect = {
        "phpredis": "$client = new Redis(); $client->connect($host, $port)",
        "predis": r"$client = new Predis\Client(['host' => $host, 'port' => $port])",
    }

    assert worker.run(rf"""
        $locks = new Redislock\Locks(function () use ($address, $context) {{
            [$host, $port] = {FIND_PRIMARY};
            {connect[library]};
            return $client;
        }});
        return $locks->lock('k', 600)->acquire(20)
    """)
    assert deployment.primary.call("EXISTS", "k")


@with_each_php
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
def test_each_form_of_a_sentinels_address(stack: ExitStack, php: str, has_tls: bool) -> None:
    deployment = deploy(stack)
    worker = Worker(stack, php)
    hosts = ["127.0.0.1", "localhost", "::1", "[::1]"]

    if has_tls:
        context = {"stream": {"cafile": deployment.certificate}}
        schemes = ["", "tls://", "ssl://", "tlsv1.3://"]
        addresses = [f"{scheme}{host}:{deployment.tls_port}" for scheme in schemes for host in hosts]
    else:
        context = {}
        addresses = [f"{scheme}{host}:{deployment.sentinel.port}" for scheme in ("", "tcp://") for host in hosts]
        addresses += [f"{scheme}{deployment.primary.folder}/[a].socket:0" for scheme in ("", "unix://")]

    found = {address: find_primary(worker, address, **context) for address in addresses}

    assert found == {address: ["::1", deployment.primary.port] for address in addresses}


@with_each_php
@pytest.mark.parametrize("host", ["[::1]", "tcp://::1", "tcp://[::1]"])
def test_a_false_stream_option_leaves_tls_off(stack: ExitStack, php: str, host: str) -> None:
    deployment = deploy(stack)

    primary = find_primary(Worker(stack, php), f"{host}:{deployment.sentinel.port}", stream=False)

    assert primary == ["::1", deployment.primary.port]


@with_each_php
def test_the_certificate_of_a_sentinel_with_ipv6_is_checked(stack: ExitStack, php: str) -> None:
    deployment = deploy(stack, certified="IP:::2,DNS:sentinel-1")
    worker = Worker(stack, php)
    address = f"tls://[::1]:{deployment.tls_port}"
    trust = {"cafile": deployment.certificate}

    assert "did not match" in str(find_primary(worker, address, stream=trust))

    own_name = trust | {"peer_name": "sentinel-1"}
    assert find_primary(worker, address, stream=own_name) == ["::1", deployment.primary.port]
