"""A password changes by the steps of docs/access.md, or a certificate is replaced, while locks are held."""

import re
import shutil
import ssl
from contextlib import closing, suppress

import pytest
from groups import Cluster, SentinelGroup, key_in, shell_block
from load import LOCK, LongHolder, beside_lock_users, under_load
from machines import run_block, run_commands
from nodes import PASSWORD, Node, Site, create_certificates, until
from other_application import beside_other_applications
from restarts import restart, restart_all

from kit.aio import read
from kit.resp import ServerError, encode

NEW_PASSWORD = "a-new-password"
SERVER_PASSWORDS = {"OLD": PASSWORD, "NEW": NEW_PASSWORD}
LOAD_CERTIFICATE = "redis-cli -e CONFIG SET tls-cert-file /etc/redis/tls/server.crt"


def sentinels_of(site: Site) -> list[Node]:
    return [node for node in site.nodes if node.is_sentinel]


async def follow(title: str, nodes: list[Node], **variables: str) -> None:
    """Runs a block of the page for each of these servers or Sentinels."""
    for node in nodes:
        outcome = await run_block(node, "access", title, **variables)
        assert outcome.status == 0, outcome


async def accepted_passwords(node: Node, user: str = "default") -> set[str]:
    """Which of "OLD" and "NEW" it accepts."""
    accepted = set()

    for name, password in SERVER_PASSWORDS.items():
        with suppress(ServerError):
            await node.ask("AUTH", user, password)
            accepted.add(name)

    return accepted


async def all_sentinels_are_logged_in(site: Site) -> None:
    """Waits until each Sentinel has a connection to all other nodes. It can name one only after its login."""
    sentinels = sentinels_of(site)

    async def are_logged_in() -> bool:
        for node in site.nodes:
            names = set(re.findall(r"name=sentinel-\w+-cmd", await node.ask("CLIENT", "LIST")))
            if len(names) != len([sentinel for sentinel in sentinels if sentinel is not node]):
                return False

        return True

    await until("all Sentinels are logged in", are_logged_in)


async def restart_sentinel(sentinel: Node) -> None:
    await sentinel.stop()
    await sentinel.start()


@pytest.mark.slow
@pytest.mark.on_every_server
@pytest.mark.parametrize("kind", [SentinelGroup, pytest.param(Cluster, marks=pytest.mark.thorough)])
async def test_the_passwords_change_while_locks_are_held(site: Site, kind: type[SentinelGroup | Cluster]) -> None:
    deployment = kind(site)
    await deployment.start()
    servers = deployment.servers
    sentinels = sentinels_of(site)

    async with beside_other_applications(deployment):
        holder_with_old_password = await LongHolder.start(deployment, key_in(0, "old"))

        await follow("Accept both passwords", servers, **SERVER_PASSWORDS)

        site.password = NEW_PASSWORD
        await follow("Replicate with the new password", servers, **SERVER_PASSWORDS)
        await follow("Monitor with the new password", sentinels, **SERVER_PASSWORDS)

        async with beside_lock_users(deployment):
            # Step 3 can take days, so the old password must outlast a restart and a failover.
            await restart(await deployment.primary_of(LOCK))
            for sentinel in sentinels[:1]:
                await restart_sentinel(sentinel)

            for server in servers:
                assert await accepted_passwords(server) == {"OLD", "NEW"}

            await holder_with_old_password.renews()
            await holder_with_old_password.finishes()

            await follow("Refuse the old password", servers, **SERVER_PASSWORDS)

            for server in servers:
                assert await accepted_passwords(server) == {"NEW"}

            # Open connections would hide a node that still sends the old password, or has not stored the new one.
            for sentinel in sentinels:
                await restart_sentinel(sentinel)
            await all_sentinels_are_logged_in(site)
            await restart_all(deployment)

    for server in servers:
        assert await accepted_passwords(server) == {"NEW"}


@pytest.mark.quick
@pytest.mark.on_every_server
async def test_the_password_of_an_applications_user_changes(site: Site) -> None:
    server = Node(site)
    server.configure(f"requirepass {PASSWORD}\nuser orders on >{PASSWORD} +ping")
    await server.start()

    first_step = shell_block("access", "Accept both passwords").replace("default", "orders")
    last_step = shell_block("access", "Refuse the old password")
    last_step = last_step.replace('CONFIG SET requirepass "$NEW"', 'ACL SETUSER orders "<$OLD"')

    for step, expected in ((first_step, {"OLD", "NEW"}), (last_step, {"NEW"})):
        outcome = await run_commands(server, step, **SERVER_PASSWORDS)
        assert outcome.status == 0, outcome

        await server.stop()
        await server.start()
        assert await accepted_passwords(server, "orders") == expected


async def issuer_of_certificate(node: Node) -> str:
    """The name of the authority that has signed the certificate of a new connection."""
    _, writer = await node.connect()

    with closing(writer):
        [[(_, name)]] = writer.get_extra_info("peercert")["issuer"]
        return str(name)


def trust(site: Site, certificates: str) -> None:
    """Writes the CA file that all clients, servers and Sentinels share."""
    site.authority.write_text(certificates)
    site.tls = ssl.create_default_context(cafile=site.authority)


async def load_tls_files(group: SentinelGroup) -> None:
    """On one machine after another. A Sentinel has no CONFIG SET, so it restarts."""
    for server, sentinel in zip(group.servers, group.sentinels, strict=True):
        outcome = await run_commands(server, LOAD_CERTIFICATE)
        assert outcome.status == 0, outcome

        await restart_sentinel(sentinel)


@pytest.mark.slow
@pytest.mark.on_every_server
async def test_the_certificate_and_its_authority_change_while_locks_are_held(site: Site) -> None:
    await site.use_tls()
    group = SentinelGroup(site)
    await group.start()
    primary = group.servers[0]

    new = site.folder / "new"
    new.mkdir()
    await create_certificates(new, authority="new authority")
    new_authority = (new / "ca.crt").read_text()

    reader, session = await primary.connect()
    site.cleanup.callback(session.close)
    session.write(encode("LOCK.ACQUIRE", LOCK, "anna", 600_000, "SESSION"))
    assert await read(reader)

    trust(site, site.authority.read_text() + new_authority)

    async with under_load(group):
        await load_tls_files(group)

        # The new certificate does not match the old key.
        shutil.copy(new / "server.crt", site.folder)
        assert (await run_commands(primary, LOAD_CERTIFICATE)).status != 0
        assert await issuer_of_certificate(primary) == "authority"

        shutil.copy(new / "server.key", site.folder)
        await load_tls_files(group)

        trust(site, new_authority)
        await load_tls_files(group)

        for node in site.nodes:
            assert await issuer_of_certificate(node) == "new authority"
        assert await primary.ask("LOCK.INFO", LOCK), "Anna has lost her session"

        # In a failover, the servers connect to each other anew.
        await all_sentinels_are_logged_in(site)
        await restart(primary)
