"""The locks of `redislock.testing`: a table that answers the few commands which a lock sends when it does not queue."""

import itertools
import math
import threading
from dataclasses import dataclass
from typing import Any

from ._clock import now


class Refusal(Exception):
    """An error reply."""


@dataclass
class _Holder:
    fence: int
    granted_at: float
    ends: float
    is_shared: bool
    limit: float
    permits: int

    def time_left(self) -> int:
        return round((self.ends - now()) * 1000)


class Table:
    """The holders of each key, by their owners."""

    def __init__(self) -> None:
        self.mutex = threading.RLock()
        self._locks: dict[bytes, dict[bytes, _Holder]] = {}
        self._fences = itertools.count(1)

    def holders(self, key: bytes) -> dict[bytes, _Holder]:
        """Those whose leases have not expired. The caller holds the mutex."""
        living = {owner: holder for owner, holder in self._locks.get(key, {}).items() if holder.ends > now()}
        self._locks[key] = living
        return living

    def run(self, command: str, words: list[bytes]) -> Any:
        """The reply to a command."""
        if command.startswith("LOCK.M"):
            count = int(words[0])
            keys, arguments = words[1 : count + 1], words[count + 1 :]
        else:
            keys, arguments = words[:1], words[1:]

        with self.mutex:
            match command:
                case "LOCK.ACQUIRE" | "LOCK.MACQUIRE":
                    return self._acquire(keys, *arguments)
                case "LOCK.REENTER":
                    fence = self._acquire(keys, *arguments)
                    return fence and [1, fence]
                case "LOCK.RENEW":
                    return self._renew(*words)
                case "LOCK.MRENEW":
                    return [self._renew(key, *arguments) for key in keys]
                case "LOCK.RELEASE":
                    return self._release(*words)
                case "LOCK.MRELEASE":
                    return [self._release(key, *arguments) for key in keys]
                case "LOCK.FENCE":
                    holder = self.holders(keys[0]).get(arguments[0])
                    return holder and holder.fence
                case "LOCK.INFO":
                    return self._info(*keys)
                case "EXISTS":
                    return sum(bool(self.holders(key)) for key in words)
                case "PTTL":
                    return max((holder.time_left() for holder in self.holders(*keys).values()), default=-2)

        raise Refusal(f"redislock.testing can't run {command}: this test needs a real server")

    def _acquire(self, keys: list[bytes], owner: bytes, ttl: bytes, *options: bytes) -> int | None:
        values = dict(itertools.pairwise(options))
        is_shared = b"SHARED" in options
        limit = _positive("LIMIT", values[b"LIMIT"]) if b"LIMIT" in values else math.inf
        permits = int(values.get(b"PERMITS", 1))
        ends = now() + _positive("ttl", ttl) / 1000

        for holders in map(self.holders, keys):
            if owner in holders:
                raise Refusal(f"HELD {holders[owner].fence} this owner holds the lock already")

            needed = permits + sum(holder.permits for holder in holders.values())
            for holder in holders.values():
                if not (is_shared and holder.is_shared) or needed > min(limit, holder.limit):
                    return None

        fence = next(self._fences)
        for key in keys:
            self.holders(key)[owner] = _Holder(fence, now(), ends, is_shared, limit, permits)
        return fence

    def _renew(self, key: bytes, owner: bytes, ttl: bytes, *options: bytes) -> int | None:
        holder = self.holders(key).get(owner)
        if holder is None:
            return None

        ends = now() + int(ttl) / 1000
        holder.ends = max(holder.ends, ends) if b"GT" in options else ends
        return holder.fence

    def _release(self, key: bytes, owner: bytes, *_: bytes) -> int | None:
        return 0 if self.holders(key).pop(owner, None) else None

    def _info(self, key: bytes) -> dict[str, Any]:
        holders = self.holders(key)
        is_shared = any(holder.is_shared for holder in holders.values())
        entries = [
            {
                "owner": owner,
                "fence": holder.fence,
                "ttl": holder.time_left(),
                "held": round((now() - holder.granted_at) * 1000),
                "permits": holder.permits,
            }
            for owner, holder in holders.items()
        ]
        return {"mode": "shared" if is_shared else "exclusive", "holders": entries}


def _positive(name: str, word: bytes) -> int:
    if not word.isdigit() or int(word) == 0:
        raise Refusal(f"{name} must be a positive integer")
    return int(word)
