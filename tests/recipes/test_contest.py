"""Old clients and those of this project want one key at the same time, on a server with `foreign-locks yes`.

Each contender writes into a log when it has the lock and when it gives it back. Two that held at the same time would
have mixed their lines there.

An old client asks again and again, so it gets nothing as long as others stand in the server's line. What it is
promised, and what is asserted here: once nobody stands there any more, all old clients come to their turns.
"""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
import redislock
from conftest import node, output, port_of, start

from kit.paths import TOOL

KEY, LOG = "mutex:contested", "log"
TURNS = 3
CONTENDERS = 10
PROGRAM_TURN = 'redis-cli -u "$REDIS_URL" RPUSH log "+$0" && redis-cli -u "$REDIS_URL" RPUSH log "-$0"'

# What Redisson does: a hash of holders and their counts, with a time to live.
REDISSON_LOCK = """
if redis.call('EXISTS', KEYS[1]) == 1 and redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then
    return redis.call('PTTL', KEYS[1])
end
redis.call('HINCRBY', KEYS[1], ARGV[1], 1)
redis.call('PEXPIRE', KEYS[1], 30000)
return false
"""


class RedissonLock:
    def __init__(self, client, owner):
        self.client, self.owner = client, owner

    def acquire(self):
        while True:
            try:
                if self.client.eval(REDISSON_LOCK, 1, KEY, self.owner) is None:
                    return
            except redis.ResponseError as error:
                # Where a new client holds the lock, Redisson throws this, and the program has to try again.
                if "WRONGTYPE" not in str(error):
                    raise
            time.sleep(0.02)

    def release(self):
        assert self.client.hdel(KEY, self.owner) == 1


def contend(client, contender, lock):
    for _ in range(TURNS):
        lock.acquire()
        client.rpush(LOG, f"+{contender}")
        time.sleep(0.001)
        client.rpush(LOG, f"-{contender}")
        lock.release()


def run_program(client, contender):
    for _ in range(TURNS):
        options = ["--key", KEY, "--wait", "forever", "--node-timeout", "5s"]
        command = [TOOL, "exec", *options, "--", "sh", "-c", PROGRAM_TURN, contender]
        output(start(command, client))


def test_old_and_new_clients_never_hold_together(mixed):
    client = redis.Redis(port=port_of(mixed))
    with ThreadPoolExecutor(max_workers=3 * CONTENDERS) as pool:
        in_node = node(Path(__file__).with_name("contest.mjs").read_text(), client, KEY, LOG, TURNS)
        turns = [pool.submit(output, in_node)]
        for number in range(CONTENDERS):
            ours = redislock.Lock(client, KEY, timeout=30)
            turns.append(pool.submit(contend, client, f"python {number}", ours))
            turns.append(pool.submit(run_program, client, f"rust {number}"))
        for number in range(4):
            turns.append(pool.submit(contend, client, f"old redis-py {number}", client.lock(KEY, 30, sleep=0.02)))
        for number in range(3):
            name = f"old redisson {number}"
            turns.append(pool.submit(contend, client, name, RedissonLock(client, name)))
        for turn in turns:
            turn.result(timeout=240)

    log = mixed.lrange(LOG, 0, -1)
    held = [(taken[1:], given[1:]) for taken, given in zip(log[::2], log[1::2], strict=True)]
    assert [taken for taken, given in held if taken != given] == []
    assert {line[0] for line in log[::2]} == {"+"}
    had = Counter(taken for taken, _ in held)
    assert set(had.values()) == {TURNS}
    kinds = Counter(contender.split()[0] for contender in had)
    assert kinds == dict.fromkeys(["old", "python", "node", "rust"], CONTENDERS)
    assert mixed.exists(KEY) == 0
