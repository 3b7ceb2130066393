"""Works around two bugs that cluster clients have while the first slot moves to a new shard.

The clients know only nodes that have a slot. When an ASK names the new node, they look it up, get None, and raise
AttributeError. On the way out, the blocking clients of valkey-py and of older redis-py also damage their pool.
"""

from contextlib import suppress
from traceback import walk_tb
from typing import Any

_CLUSTER_MODULES = ("redis.cluster", "redis.asyncio.cluster", "valkey.cluster", "valkey.asyncio.cluster")


def is_unknown_node(error: BaseException | None) -> bool:
    """Whether this is that AttributeError. One from a hook, or for a closed client, is raised in another place."""
    if not isinstance(error, AttributeError) or not str(error).startswith("'NoneType'"):
        return False

    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    if not frames or frames[-1].f_globals.get("__name__") not in _CLUSTER_MODULES:
        return False

    # redis-py 8 fails a second time, when it records the first error in its metrics.
    is_following_redirects = any(frame.f_code.co_name == "_execute_command" for frame in frames)
    return is_following_redirects or is_unknown_node(error.__context__)


def repair_pool(pool: Any) -> None:
    """Undoes the second return of a connection to its pool. Two threads would share it, and mix up their replies."""
    # There is no public way to do this. A pool without these attributes is left alone.
    with suppress(AttributeError), pool._lock:
        distinct = dict.fromkeys(pool._available_connections)
        pool._available_connections[:] = [it for it in distinct if it not in pool._in_use_connections]
