"""The steps of docs/redlock.md that change the list of nodes.

A holder takes its lock at every node that it reaches, which hides most mistakes. So the holders here reach only a bare
majority, as in a partition. Their rivals reach all nodes.
"""

import asyncio
import itertools
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
from groups import Deployment, operator
from load import LOCK, LongHolder
from machines import run_block
from nodes import PASSWORD, Node, Site, run, until

from kit.paths import MODULE, ROOT

CONFIGURATION = re.findall(r"```conf\n(.*?)```", (ROOT / "docs/redlock.md").read_text(), re.DOTALL)[0]
QUARANTINE_SECONDS = 2
"""No node restarts here, so the quarantine need not outlast the leases."""
BUSY = 75
"""An exit status of `redislock exec`."""


class NodeList(Deployment):
    """The nodes that one client lists."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        super().__init__(nodes[0].site)
        self.servers = list(nodes)

    async def configure(self, server: Node) -> None:
        text = CONFIGURATION.replace("/usr/lib/redis/modules/libredislock.so", str(MODULE))
        text = text.replace("quarantine-time 30000", f"quarantine-time {QUARANTINE_SECONDS * 1000}")

        server.configure(f"{text}requirepass {PASSWORD}\n{operator(self.kind)}")

    async def primary_of(self, key: str) -> Node:
        return self.servers[0]

    def url(self) -> str:
        return " ".join(server.server.url for server in self.servers)


async def new_node(site: Site) -> Node:
    """Step 1 of adding a node."""
    node = Node(site)
    await NodeList([node]).configure(node)
    await node.start()

    outcome = await run_block(node, "redlock", "Wait for the new node")
    assert outcome.status == 0, outcome
    assert (await node.info())["lock_quarantine"] == "0"

    return node


async def new_nodes(site: Site, count: int) -> list[Node]:
    return await asyncio.gather(*(new_node(site) for _ in range(count)))


async def hold_with_a_bare_majority(nodes: list[Node], rivals_nodes: list[Node]) -> LongHolder:
    """Starts a holder whose majority has as few of the rival's nodes as possible."""
    unshared_first = sorted(nodes, key=lambda node: node in rivals_nodes)
    majority = unshared_first[: len(nodes) // 2 + 1]
    unreachable = [Node(nodes[0].site) for _ in range(len(nodes) - len(majority))]

    return await LongHolder.start(NodeList(majority + unreachable), LOCK)


async def try_lock(nodes: list[Node]) -> int | None:
    """Takes and releases the lock as a rival. Returns its fencing token, or None if the lock is busy."""
    command = ("exec", "--node-timeout", "30s", "--key", LOCK, "-n", "printenv", "REDISLOCK_FENCE")
    outcome = await run(*NodeList(nodes).tool(), *command, REDISCLI_AUTH=PASSWORD)
    assert outcome.status in (0, BUSY), outcome

    return int(outcome.output) if outcome.status == 0 else None


async def nodes_with_the_lock(nodes: list[Node]) -> list[Node]:
    """Reads that from the output of the page's command, which has the keys of each node below its address."""
    outcome = await run_block(nodes[0], "redlock", "Show the locks at each node", REDISLOCK_NODES=NodeList(nodes).url())
    assert outcome.status == 0, outcome

    return [node for node in nodes if f"{node.address}\n{LOCK}\n" in outcome.output]


async def owners_at(nodes: list[Node]) -> dict[Node, str]:
    """Reads them from the output of the page's command. Nodes at which the lock is free are left out."""
    urls = NodeList(nodes).url()
    outcome = await run_block(nodes[0], "redlock", "Show the owner at each node", REDISLOCK_NODES=urls, KEY=LOCK)
    assert outcome.status == 0, outcome

    by_address = dict(re.findall(r"([\d.]+:\d+)\nexclusive.*\n +held by (\S+)", outcome.output))
    return {node: by_address[node.address] for node in nodes if node.address in by_address}


@asynccontextmanager
async def standbys_attempt(nodes: list[Node], owner: str) -> AsyncIterator[None]:
    """Sends the coordinator's commands for an attempt that fails, and pauses before its release.

    If the first node grants, the coordinator keeps that grant for a node timeout, to win a split vote. So a standby
    that retries is in this state for most of the time.
    """
    for node in nodes:
        await node.ask("LOCK.REENTER", LOCK, owner, 600_000, "HOLD", 1)

    yield

    for node in nodes:
        await node.ask("LOCK.RELEASE", LOCK, owner, "ALL")


class Change:
    """Takes clients from one list of nodes to the next, and notes the fencing tokens on the way."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.tokens: list[int] = []

    async def add(self) -> None:
        node = await new_node(self.nodes[0].site)
        await self._roll_out([*self.nodes, node])

    async def remove(self, node: Node) -> None:
        await self._roll_out([other for other in self.nodes if other is not node])
        await node.stop()

    async def _roll_out(self, new: list[Node]) -> None:
        """Each list keeps the other one out. All leases end by a release, so the next change need not wait."""
        for holders_nodes, rivals_nodes in ((self.nodes, new), (new, self.nodes)):
            holder = await hold_with_a_bare_majority(holders_nodes, rivals_nodes)
            assert await try_lock(rivals_nodes) is None
            await holder.finishes()

            token = await try_lock(rivals_nodes)
            assert token
            self.tokens.append(token)

        self.nodes = new

    def have_tokens_risen(self) -> bool:
        return all(earlier < later for earlier, later in itertools.pairwise(self.tokens))


@pytest.mark.quick
async def test_redlock_goes_from_three_nodes_to_five_and_back(site: Site) -> None:
    first, second, third = await new_nodes(site, 3)
    change = Change([first, second, third])

    await change.add()
    await change.add()
    await change.remove(first)
    await change.remove(second)

    assert change.have_tokens_risen(), change.tokens


@pytest.mark.quick
async def test_redlock_replaces_a_node_that_is_down_and_comes_back(site: Site) -> None:
    first, second, broken = await new_nodes(site, 3)
    old_holder = await LongHolder.start(NodeList([first, second, broken]), LOCK)
    broken.server.kill()

    added = await new_node(site)
    four = [first, second, broken, added]
    assert await try_lock(four) is None
    await old_holder.finishes()
    token_before = await try_lock(four)
    assert token_before

    await broken.start()
    await broken.shows(lock_quarantine=0)
    change = Change(four)
    change.tokens.append(token_before)
    await change.remove(broken)

    assert change.have_tokens_risen(), change.tokens


@pytest.mark.quick
@pytest.mark.parametrize(("old", "new"), [("ABC", "ABCDE"), ("ABCDE", "ABC"), ("ABC", "ABD")])
async def test_two_changes_of_redlock_nodes_at_once_give_two_holders(site: Site, old: str, new: str) -> None:
    nodes = dict(zip("ABCDE", await new_nodes(site, 5), strict=True))
    old_nodes = [nodes[name] for name in old]
    new_list = [nodes[name] for name in new]

    holder = await hold_with_a_bare_majority(old_nodes, new_list)
    assert await try_lock(old_nodes) is None
    assert await try_lock(new_list)

    await holder.finishes()


async def test_a_change_of_redlock_nodes_is_not_complete_while_an_old_holder_renews(site: Site) -> None:
    five = await new_nodes(site, 5)
    four = five[:4]
    three = five[:3]

    old_holder = await hold_with_a_bare_majority(three, four)
    await old_holder.renews()

    # The renewal has not moved the holder to the new node, and the page's command shows that.
    assert await nodes_with_the_lock(four) == three[:2]
    assert await try_lock(four) is None
    assert await try_lock(five), "a second change now would give two holders"
    await old_holder.finishes()

    # Before the fourth node is removed again, the same command shows who still uses it.
    holder = await hold_with_a_bare_majority(four, three)
    assert four[-1] in await nodes_with_the_lock(four)
    await holder.finishes()
    assert await nodes_with_the_lock(four) == []


@pytest.mark.quick
async def test_the_owners_show_an_old_holder_although_a_standby_has_its_key_at_the_new_redlock_node(site: Site) -> None:
    four = sorted(await new_nodes(site, 4), key=lambda node: node.port)
    added, *three = four

    async def have_one_owner(nodes: list[Node]) -> bool:
        owners = await owners_at(nodes)
        return list(owners) == nodes and len(set(owners.values())) == 1

    old_holder = await LongHolder.start(NodeList(three), LOCK)
    await until("the old nodes show the holder", lambda: have_one_owner(three))
    assert added not in await owners_at(four)

    for standby in ("first-attempt", "second-attempt"):
        async with standbys_attempt(four, standby):
            assert await nodes_with_the_lock(four) == four, "the keys look as if the change were complete"
            assert not await have_one_owner(four)
            assert (await owners_at(four))[added] == standby

    await old_holder.finishes()

    # After its restart with the new list, the holder passes the same check.
    holder = await LongHolder.start(NodeList(four), LOCK)
    await until("all nodes show the holder", lambda: have_one_owner(four))

    async with standbys_attempt(four, "third-attempt"):
        assert await have_one_owner(four)

    await holder.finishes()
