"""The rolling restart of docs/operate.md. Its steps are in the order of the page."""

import re
from collections.abc import Awaitable, Callable

from groups import Deployment
from nodes import Node

from kit.paths import ROOT

SECTION = (ROOT / "docs/operate.md").read_text().partition("## Rolling restart")[2].partition("\n## ")[0]
STEPS = re.findall(r"^\d\. \*\*(\w+)\*\*", SECTION, re.MULTILINE)
MODULE_LINES = re.compile(r"^(loadmodule |lock\.).*\n", re.MULTILINE)

Edit = Callable[[Node], None]
Wait = Callable[[Node], Awaitable[None]]
Check = Callable[[], Awaitable[None]]


def no_edit(_: Node) -> None:
    pass


def module_line(line: str) -> Edit:
    """The edit that puts this line in the place of all that the file says of the module."""

    def edit(server: Node) -> None:
        server.file.write_text(f"{line}\n{MODULE_LINES.sub('', server.file.read_text())}")

    return edit


async def ready_without_module(server: Node) -> None:
    await server.becomes_ready("--without-module")


async def follows_its_primary(server: Node) -> None:
    """What the manual waits for where the probe can't succeed yet. A single server has no primary."""
    if not await server.is_primary():
        await server.shows(master_link_status="up")


async def restart(
    server: Node, edit: Edit = no_edit, wait: Wait = Node.becomes_ready, while_stopped: Check | None = None
) -> None:
    assert sorted(STEPS) == ["Edit", "Start", "Stop"], STEPS

    for step in STEPS:
        match step:
            case "Stop":
                hook = await server.script("stop-hook.sh")
                assert hook.status == 0, hook
                await server.stop()
                if while_stopped:
                    await while_stopped()
            case "Edit":
                edit(server)
            case "Start":
                await server.start()
                await wait(server)


async def restart_all(deployment: Deployment, edit: Edit = no_edit, wait: Wait = Node.becomes_ready) -> None:
    """Restarts the replicas, and then the primaries."""
    for server in await deployment.replicas() + await deployment.primaries():
        await restart(server, edit, wait)
