"""A client that follows failovers and redirections."""

import asyncio
from typing import Any

from groups import Deployment
from nodes import Node

from kit.resp import ServerError

TRANSIENT = ("NOREPLICAS", "READONLY", "UNBLOCKED", "MOVED", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN")


class Sender:
    """Sends commands for one key to the server that has it."""

    def __init__(self, deployment: Deployment, key: str) -> None:
        self._deployment = deployment
        self._key = key
        self._server: Node | None = None

    async def send(self, command: str, *arguments: object) -> Any:
        """Repeats a command until it gets a reply that is no transient error."""
        is_asking = False

        while True:
            try:
                self._server = self._server or await self._deployment.primary_of(self._key)
                return await self._server.ask(command, self._key, *arguments, is_asking=is_asking)
            except OSError, EOFError:
                self._server, is_asking = None, False
            except ServerError as error:
                code, *_, address = str(error).split()
                if code not in (*TRANSIENT, "ASK"):
                    raise

                is_asking = code == "ASK"
                self._server = self._deployment.at(address.rpartition(":")[2]) if is_asking else None

            await asyncio.sleep(0.1)
