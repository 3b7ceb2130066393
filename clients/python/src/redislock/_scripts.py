"""The Lua scripts of redis-py's Lock, for programs that call or replace them, as Celery's redbeat does."""

from collections.abc import Callable, Sequence
from typing import Any

import redis.asyncio.lock
import redis.lock

from ._link import Link
from ._replies import reject

# Those scripts take the lock for a string. This goes before them, and turns their commands on it into LOCK commands.
_ADAPTER = """
local deferred
local function adapt(call)
    return function(command, ...)
        local key, time = ...
        local name = key == KEYS[1] and command:lower()
        if name == 'get' then
            local fence = redis.pcall('LOCK.FENCE', key, ARGV[1], 0)
            if type(fence) == 'table' and not fence.err:find('^WRONGTYPE') then error(fence.err) end
            return type(fence) == 'number' and ARGV[1]
        elseif name == 'del' or name == 'unlink' then
            return (call('LOCK.RELEASE', key, ARGV[1], 'ALL') and 1 or 0) + (time and call(name, select(2, ...)) or 0)
        elseif name == 'pexpire' or name == 'expire' then
            local ttl = math.max(1, time * (name == 'expire' and 1000 or 1))
            local fence = redis.pcall('LOCK.RENEW', key, ARGV[1], ttl)
            if type(fence) == 'table' and fence.err:find('wait for the replicas') then
                fence = call('LOCK.FENCE', key, ARGV[1], 0)
                deferred = fence and ttl
            elseif type(fence) == 'table' then
                fence = call('LOCK.RENEW', key, ARGV[1], ttl)
            end
            return fence and 1 or 0
        end
        return call(command, ...)
    end
end
local redis = setmetatable({call = adapt(redis.call), pcall = adapt(redis.pcall)}, {__index = redis})
local server = redis
local result = (function()
"""
# With the server's setting `replicas` no script can renew. It runs to its end, and leaves the renewal to the lock.
_ENDING = """
end)()
if deferred then
    return {err = string.format('DEFERRED %d with the setting replicas, renew by extend() or reacquire()', deferred)}
end
return result
"""


def _adapted(client: Any, text: str | bytes) -> Any:
    text = text if isinstance(text, str) else text.decode()
    return client.register_script(_ADAPTER + text.removeprefix(_ADAPTER).removesuffix(_ENDING) + _ENDING)


class Script:
    """One of `lua_release`, `lua_extend` and `lua_reacquire`."""

    def __init__(self, name: str):
        self._name = name
        self._text = f"{name.upper()}_SCRIPT"
        self._usual = [getattr(kind, self._text) for kind in (redis.lock.Lock, redis.asyncio.lock.Lock)]

    def __get__(self, lock: Any, kind: type) -> Any:
        return self if lock is None else _adapted(lock.redis, getattr(lock, self._text))

    def __call__(self, keys: Sequence[Any], args: Sequence[Any], client: Any) -> Any:
        return _adapted(client, self._usual[0])(keys, args)

    def replacement(self, lock: Any, *args: Any) -> Callable[[], Any] | None:
        """A call of what the program has put in this script's place. Without one, a plain command does the work."""
        script = vars(lock).get(self._name) or getattr(type(lock), self._name)
        if script is self and getattr(lock, self._text) in self._usual:
            return None
        if isinstance(lock.name, list | tuple):
            raise TypeError(f"A lock on several names can't use a replaced {self._name}")
        script = getattr(lock, self._name)
        if isinstance(getattr(script, "script", None), str | bytes):
            script = _adapted(lock.redis, script.script)
        return lambda: script(keys=[lock.name], args=list(args), client=lock.redis)


async def run_replacement(link: Link, script: Callable[[], Any], deadline: float | None = None) -> bool:
    """Runs a script of the program's. It may not be safe to run twice, so it is repeated only if it has not begun."""

    def has_not_begun(error: Exception) -> bool:
        is_refused = isinstance(error, link.errors.BusyLoadingError | link.errors.ReadOnlyError)
        return is_refused or "connecting to" in str(error)

    reply = await link.repeat(lambda: link.result(script()), deadline, has_not_begun)
    if reply in ("QUEUED", b"QUEUED"):
        reject(link, "EVALSHA", reply)
    return bool(reply)


RELEASE, EXTEND, REACQUIRE = Script("lua_release"), Script("lua_extend"), Script("lua_reacquire")
