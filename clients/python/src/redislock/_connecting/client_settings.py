"""The settings of the program's client, and how patient its timeouts and retries make it."""

import ipaddress
import math
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

from .client_library import is_hooked, parameters_of

# A client with a socket timeout below so many seconds is meant to fail fast.
SHORT_TIMEOUT = 1.0


class _Silence(NamedTuple):
    settings: dict[str, Any]
    seconds: float


def fails_fast(client: Any) -> bool:
    """Whether the client has no retries, or a short timeout."""
    return not _has_retries(client) or has_short_timeout(client)


def has_short_timeout(client: Any) -> bool:
    """Whether the program has given the client a short time to connect, or to get a reply."""
    settings = _settings_of(client)
    timeouts = [settings.get(name) or math.inf for name in ("socket_timeout", "socket_connect_timeout")]
    return min(timeouts) < SHORT_TIMEOUT


def forbids_retries(pool: Any) -> bool:
    """Whether the program has given the pool `Retry(..., 0)`, as opposed to no `retry` at all."""
    retry: Any = getattr(pool, "connection_kwargs", {}).get("retry")
    return hasattr(retry, "get_retries") and retry.get_retries() == 0


def longest_silence(client: Any, pool: Any) -> float:
    """After how many seconds the client itself gives up on a silent server. Infinite unless that is certain."""
    # Other pools wait for a free connection, or for Sentinel.
    if not _is_plain(pool.__class__) or client.connection is not None or is_hooked(client):
        return math.inf

    # Each release asks, and comparing the settings is quicker than judging them.
    settings = pool.connection_kwargs
    known: _Silence | None = getattr(pool, "_redislock_silence", None)
    if known is None or known.settings != settings:
        known = pool._redislock_silence = _Silence(dict(settings), _silence_by_settings(client, pool))
    return known.seconds


def _silence_by_settings(client: Any, pool: Any) -> float:
    settings = pool.connection_kwargs
    if _has_retries(client) or settings.get("credential_provider") or _needs_lookup(settings.get("host", "localhost")):
        return math.inf

    read = settings.get("socket_timeout", _default(pool.connection_class, "socket_timeout")) or math.inf
    connect = settings.get("socket_connect_timeout", _default(pool.connection_class, "socket_connect_timeout"))
    return float(max(read, connect or read))


def all_settings_of(client: Any) -> list[dict[str, Any]]:
    """The settings of the client's connections, and those of its Sentinels."""
    # The client of a cluster has no pool of its own.
    source = getattr(client, "connection_pool", None) or getattr(client, "nodes_manager", None)
    settings = getattr(source, "connection_kwargs", None)
    if not isinstance(settings, dict):
        return []

    sentinels = getattr(getattr(source, "sentinel_manager", None), "sentinels", [])
    return [settings, *(it for sentinel in sentinels for it in all_settings_of(sentinel))]


def _settings_of(client: Any) -> Mapping[str, Any]:
    settings: Mapping[str, Any] = client.get_connection_kwargs() if hasattr(client, "get_connection_kwargs") else {}
    return settings


def _has_retries(client: Any) -> bool:
    # The client of a cluster has its own policy, beside that of its connections. In older versions it is a number.
    if getattr(client, "cluster_error_retry_attempts", 0):
        return True

    settings = _settings_of(client)
    retry = getattr(client, "retry", None) or settings.get("retry")

    if retry is None:
        return bool(settings.get("retry_on_error") or settings.get("retry_on_timeout"))

    # redis-py 5 and valkey-py have no public way to the number.
    count = retry.get_retries() if hasattr(retry, "get_retries") else getattr(retry, "_retries", None)
    return count != 0


@cache
def _is_plain(pool_class: type) -> bool:
    return pool_class.__name__ == "ConnectionPool" and pool_class.__module__.startswith(("redis.", "valkey."))


@cache
def _needs_lookup(host: str) -> bool:
    """No socket timeout applies to the lookup of a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host != "localhost"
    return False


@cache
def _default(connection_class: type, argument: str) -> float | None:
    """The timeout of a connection that is given none. It differs between versions."""
    for base in connection_class.__mro__:
        parameter = parameters_of(vars(base).get("__init__", object.__init__)).get(argument)
        if parameter is not None:
            return parameter.default if isinstance(parameter.default, int | float) else None
    return None
