"""Locks of Redis and Valkey servers that load the redislock module, in place of redis-py's own `Lock`.

>>> with client.lock("lock:order:42", timeout=10, lock_class=redislock.Lock):
...     pass

`redislock.asyncio` has the same for asyncio.
"""

from . import asyncio as asyncio
from ._holders import Holder
from ._report import Event, set_metrics_hook
from ._sync import Lock, Redis

__all__ = ["Event", "Holder", "Lock", "Redis", "set_metrics_hook"]
