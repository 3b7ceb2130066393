"""The Lua scripts of redis-py's Lock, for programs that call or replace them, as Celery's redbeat does."""

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import redis.asyncio.lock
import redis.lock

from .._connecting.client_library import CommandName, NotSent
from .._connecting.link import Link
from .._connecting.replies import reject
from .._connecting.retries import repeat
from .lease import NO_SUCH_HOLD

# A last argument that says what `Lease.is_certain` does. The program's script does not see it.
_CERTAIN = "redislock: the lease is certain"
# Those scripts take the lock for a string. This goes before them, and turns their commands on it into LOCK commands.
# In a quarantine, the server's record of a lease counts only if the holder is certain of it, as for a reclaim.
_ADAPTER = f"""
local is_certain = ARGV[#ARGV] == '{_CERTAIN}' and table.remove(ARGV)
local deferred
local has_begun = false
local function is_held(key)
    local fence = redis.pcall('LOCK.FENCE', key, ARGV[1], 0)
    if type(fence) ~= 'table' or fence.err:find('^WRONGTYPE') then
        return type(fence) == 'number'
    elseif is_certain and fence.err:find('^QUARANTINE') then
        local holds = redis.pcall('LOCK.RELEASE', key, ARGV[1], 'HOLD', '{NO_SUCH_HOLD}')
        return type(holds) == 'table' and holds.err:find('HOLD does not fit') ~= nil
    end
    error('[' .. fence.err .. (has_begun and '; the script has begun]' or '; the script has done nothing]'))
end
local function adapt(call)
    return function(command, ...)
        local key, time = ...
        local name = key == KEYS[1] and command:lower()
        if name == 'get' then
            return is_held(key) and ARGV[1]
        elseif name == 'pttl' or name == 'ttl' then
            return call(command, ...)
        elseif name == 'pexpire' or name == 'expire' then
            local ttl = math.max(1, time * (name == 'expire' and 1000 or 1))
            local fence = redis.pcall('LOCK.RENEW', key, ARGV[1], ttl)
            if type(fence) == 'table' and fence.err:find('wait for the replicas') then
                fence = is_held(key)
                deferred = fence and ttl
            elseif type(fence) == 'table' then
                fence = call('LOCK.RENEW', key, ARGV[1], ttl)
            end
            has_begun = true
            return fence and 1 or 0
        end
        has_begun = true
        if name == 'del' or name == 'unlink' then
            return (call('LOCK.RELEASE', key, ARGV[1], 'ALL') and 1 or 0) + (time and call(name, select(2, ...)) or 0)
        end
        return call(command, ...)
    end
end
local redis = setmetatable({{call = adapt(redis.call), pcall = adapt(redis.pcall)}}, {{__index = redis}})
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
# The adapter's error, within the words that each server puts around the error of a script.
_REFUSAL = re.compile(r"\[(?:@user_script: \d+: -)?([^\[]*; the script has (?:begun|done nothing))\]")
_SCRIPT_ERROR = re.compile(r"^Error running script .*@user_script: ?\d+: -?")


def _adapted(client: Any, text: str | bytes) -> Any:
    text = text if isinstance(text, str) else text.decode()
    return client.register_script(_ADAPTER + text.removeprefix(_ADAPTER).removesuffix(_ENDING) + _ENDING)


class Replacement:
    """One call of a script of the program's. It may not be safe to run twice, so it is repeated only if it has not."""

    def __init__(self, script: Any, arguments: Sequence[Any]):
        self._script = script
        self._arguments = arguments
        self._name = CommandName("EVALSHA")
        # False if the network may still deliver the script.
        self.is_answered = True

    async def run(self, link: Link, is_certain: bool, default_limit: float | None = None) -> bool:
        """Whether the script says that the lock was held. `is_certain` is that of the lease."""
        if not link.has_connections:
            raise link.errors.ResponseError("redislock.testing runs no Lua script: this test needs a real server")

        async def attempt(limit: float | None) -> Any:
            self._name = CommandName("EVALSHA")
            try:
                return await link.send(link.server().gate, partial(self._call, link, self._name, is_certain), limit)
            except BaseException as error:
                self._name.cancel()
                self.is_answered &= isinstance(error, link.errors.ResponseError) or self._has_not_run(link, error)
                raise

        reply = await repeat(link, attempt, partial(self._has_not_run, link), default_limit=default_limit)
        if reply in ("QUEUED", b"QUEUED"):
            reject(link, "EVALSHA", reply)
        return bool(reply)

    def _has_not_run(self, link: Link, error: BaseException) -> bool:
        errors = link.errors
        if "the script has begun" in str(error):
            return False
        if isinstance(error, errors.BusyLoadingError | errors.ReadOnlyError | errors.ClusterDownError):
            return True

        signs = ("connecting to", "previous master is now", "the script has done nothing")
        return not self._name.is_submitted or any(sign in str(error) for sign in signs)

    async def _call(self, link: Link, name: CommandName, is_certain: bool) -> Any:
        text = getattr(self._script, "script", None)

        try:
            if isinstance(text, str | bytes):
                return await self._evaluate(link, name, _adapted(link.client, text), is_certain)

            # Any function can stand in for a script.
            name.submit()
            return await link.result(self._script(keys=[link.name], args=list(self._arguments), client=link.client))
        except NotSent:
            raise link.errors.ConnectionError("The script got no reply, and may have run") from None
        except link.errors.ResponseError as error:
            if refusal := _REFUSAL.search(str(error)):
                raise link.errors.ResponseError(refusal[1]) from None

            # Redis 6.2 puts words of its own before the error of a command.
            inner = link.errors.ResponseError(_SCRIPT_ERROR.sub("", str(error)))
            if str(inner) != str(error) and link.is_transient(inner):
                raise inner from None
            raise

    async def _evaluate(self, link: Link, name: CommandName, script: Any, is_certain: bool) -> Any:
        # The script gets none of the client's resends, so a harmless command first finds a server that answers.
        with suppress(link.errors.NoPermissionError):
            await link.execute((link.uncached("PTTL"), link.name))

        options = {}
        if link.pool is None:
            # With a node, the client of a cluster follows redirections, but sends nothing again after an error.
            options["target_nodes"] = link.client.get_node_from_key(link.name)
        else:
            name.most_sends = min(name.most_sends, 1)

        command = [name, script.sha, 1, link.name, *self._arguments]
        if is_certain:
            command.append(_CERTAIN)

        with suppress(link.errors.NoScriptError):
            return await link.execute(command, **options)

        name.sent = 0
        name.is_submitted = False
        await link.result(link.client.script_load(script.script))
        return await link.execute(command, **options)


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

    def replacement(self, lock: Any, *args: Any) -> Replacement | None:
        """A call of what the program has put in this script's place. Without one, a plain command does the work."""
        script = vars(lock).get(self._name) or getattr(type(lock), self._name)
        if script is self and getattr(lock, self._text) in self._usual:
            return None
        if isinstance(lock.name, list | tuple):
            raise TypeError(f"A lock on several names can't use a replaced {self._name}")
        return Replacement(getattr(lock, self._name), args)


RELEASE, EXTEND, REACQUIRE = Script("lua_release"), Script("lua_extend"), Script("lua_reacquire")
