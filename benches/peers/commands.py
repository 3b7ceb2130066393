"""The commands whose cost for the server is compared. KEY stands for the key of each lock."""

import hashlib

Command = tuple[object, ...]

KEY = "<key>"
# The default of our client libraries. A longer lease costs more, since the module records it on the disk.
TTL = 30_000
# Symfony's default.
LONG_TTL = 300_000
# An owner of our client libraries: the host, the process, the program and a random part, 58 bytes in all.
# All locks get it, because a longer owner costs memory and time.
OWNER = "web-7d9f8c6b5-x2k4p/1/app/" + "0123456789abcdef" * 2
# The key from which the Lua locks draw their fencing tokens.
COUNTER = "tokens"

COMPARE_AND_DELETE = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])
"""
COMPARE_AND_EXPIRE = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return false end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
"""
ACQUIRE_WITH_TOKEN = """
if not redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return false end
return redis.call('INCR', KEYS[2])
"""
# Like LOCK.REENTER, it replies with the hold count and the token, and a nested hold keeps the token.
ACQUIRE_REENTRANT = """
local owner = redis.call('HGET', KEYS[1], 'owner')
if not owner then
    local token = redis.call('INCR', KEYS[2])
    redis.call('HSET', KEYS[1], 'owner', ARGV[1], 'holds', '1', 'token', token)
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
    return {1, token}
end
if owner ~= ARGV[1] then return false end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return {redis.call('HINCRBY', KEYS[1], 'holds', 1), tonumber(redis.call('HGET', KEYS[1], 'token'))}
"""
RELEASE_REENTRANT = """
local lock = redis.call('HMGET', KEYS[1], 'owner', 'holds')
if lock[1] ~= ARGV[1] then return false end
if lock[2] ~= '1' then return redis.call('HINCRBY', KEYS[1], 'holds', -1) end
redis.call('DEL', KEYS[1])
return 0
"""
SCRIPTS = [COMPARE_AND_DELETE, COMPARE_AND_EXPIRE, ACQUIRE_WITH_TOKEN, ACQUIRE_REENTRANT, RELEASE_REENTRANT]


def evalsha(script: str, keys: list[str], *arguments: object) -> Command:
    return ("EVALSHA", hashlib.sha1(script.encode()).hexdigest(), len(keys), *keys, *arguments)


def for_many_keys(command: Command, count: int) -> Command:
    """A script that runs the command for so many further keys. That is much quicker than sending each command."""
    name, _, *arguments = command
    script = "for number = 1, ARGV[1] do redis.call(ARGV[2], 'held:' .. number, unpack(ARGV, 3)) end"

    return ("EVAL", script, 0, count, name, *arguments)


def at_key(command: Command, number: int) -> Command:
    """The command for one key, whose name has 16 bytes."""
    return tuple(f"{number:016}" if word == KEY else word for word in command)


# What the client libraries send: docs/clients.md.
LIBRARY_ACQUIRE = ("LOCK.REENTER", KEY, OWNER, TTL, "HOLD", 1)
LONG_ACQUIRE = ("LOCK.REENTER", KEY, OWNER, LONG_TTL, "HOLD", 1)
LIBRARY_RENEW = ("LOCK.RENEW", KEY, OWNER, TTL, "GT")
LIBRARY_RELEASE = ("LOCK.RELEASE", KEY, OWNER, "ALL")

BARE_ACQUIRE = ("LOCK.ACQUIRE", KEY, OWNER, TTL)
ANOTHER_ACQUIRES = ("LOCK.ACQUIRE", KEY, OWNER[::-1], TTL)
BARE_RELEASE = ("LOCK.RELEASE", KEY, OWNER)

SET_NX = ("SET", KEY, OWNER, "NX", "PX", TTL)
DELEX = ("DELEX", KEY, "IFEQ", OWNER)
LUA_RENEW = evalsha(COMPARE_AND_EXPIRE, [KEY], OWNER, TTL)
LUA_RELEASE = evalsha(COMPARE_AND_DELETE, [KEY], OWNER)
LUA_TOKEN_ACQUIRE = evalsha(ACQUIRE_WITH_TOKEN, [KEY, COUNTER], OWNER, TTL)
LUA_REENTRANT_ACQUIRE = evalsha(ACQUIRE_REENTRANT, [KEY, COUNTER], OWNER, TTL)
LUA_REENTRANT_RELEASE = evalsha(RELEASE_REENTRANT, [KEY], OWNER)
