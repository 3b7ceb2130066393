"""How a stand-in logs in if the client has a credential provider.

A provider may use what belongs to the program's event loop, such as an `httpx.AsyncClient`, or a `requests.Session`
under gevent. A call from the stand-in's loop would break that for the program. So the stand-in of asyncio calls only
the blocking `get_credentials`. If the provider lacks that, or if gevent or eventlet has patched it, the program's loop
fetches the credentials beforehand, and the stand-in uses that copy.
"""

import abc
import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from .._clock import now
from .._connecting.client_library import OLDEST
from .._connecting.client_settings import all_settings_of
from .._connecting.server_state import PerServer, Server
from .._holding.background_schedule import LinkWithScheduler

# While locks are renewed, a copy is replaced after so many seconds.
REFRESH = 60.0
_next_copy_at = PerServer(float)

Credentials = tuple[str, ...]


def has_blocking_method(provider: Any) -> bool:
    """The libraries' base class has a `get_credentials` that only raises."""
    method = getattr(provider, "get_credentials", None)
    is_of_library = str(getattr(method, "__module__", "")).partition(".")[0] in OLDEST
    return method is not None and not (is_of_library and method.__qualname__.startswith("CredentialProvider."))


class _BlockingProvider:
    """Serves both kinds of connection with one blocking function."""

    def __init__(self, get_credentials: Callable[[], Credentials]):
        self.get_credentials = get_credentials

    async def get_credentials_async(self) -> Credentials:
        return await asyncio.to_thread(self.get_credentials)


class LinkWithLogins(LinkWithScheduler):
    """A link whose private connections can also be opened by a stand-in."""

    @abc.abstractmethod
    def is_in_stand_in(self) -> bool:
        """Whether the caller is the stand-in."""

    @abc.abstractmethod
    def may_stand_in_call(self, provider: Any) -> bool:
        """Whether the provider's `get_credentials` works in the stand-in's thread."""

    def options_of(self, source: Any) -> dict[str, Any]:
        options = super().options_of(source)
        provider = options.get("credential_provider")

        if provider is not None and self.is_in_stand_in():
            fetch = provider.get_credentials if self.may_stand_in_call(provider) else partial(self._copy_of, provider)
            options["credential_provider"] = _BlockingProvider(fetch)
        return options

    async def copy_logins(self, server: Server, wait: float = 0.0) -> None:
        if now() < _next_copy_at[server]:
            return
        _next_copy_at[server] = now() + REFRESH

        providers = [settings.get("credential_provider") for settings in all_settings_of(self.client)]
        wanted = {id(it): it for it in providers if it is not None and not self.may_stand_in_call(it)}
        if not wanted or not self.has_connections:
            return

        copied = server.runtime.signal()

        async def copy() -> None:
            for key, provider in wanted.items():
                # The earlier copy may still be valid.
                with suppress(Exception):
                    self._copies()[key] = await self._fetch(provider)
            copied.set()

        server.runtime.start(copy())
        if wait:
            await copied.wait(wait)

    async def _fetch(self, provider: Any) -> Credentials:
        is_async = self.is_async and hasattr(provider, "get_credentials_async")
        return tuple(await provider.get_credentials_async() if is_async else provider.get_credentials())

    def _copies(self) -> dict[int, Credentials]:
        """By the id of their provider. Several clients may share one pool, and the client of a cluster has none."""
        home = self.client if self.pool is None else self.pool
        copies: dict[int, Credentials] = vars(home).setdefault("_redislock_logins", {})
        return copies

    def _copy_of(self, provider: Any) -> Credentials:
        if (credentials := self._copies().get(id(provider))) is None:
            raise self.errors.ConnectionError("The credential provider did not answer before the event loop blocked")
        return credentials
