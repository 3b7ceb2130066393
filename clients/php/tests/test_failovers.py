"""The plain lock and both frameworks under `replicas`, when the primary goes silent."""

import itertools
import re
import signal
from contextlib import ExitStack, suppress

import pytest
from support import LIBRARIES, Worker, address_of, end_quarantine, readme_block, refusal, start_group
from versions import with_each_php_and_predis

from kit.cluster import form_cluster
from kit.resp import ServerError
from kit.server import Server
from kit.waiting import until

# Every key has the tag {a}, which is in this slot.
SLOT = 15495
TAKE = """
    $plain = $locks->lock("$key plain", 120);
    $symfony = $factory->createLock("$key symfony", 120);
    $laravel = $cache->lock("$key laravel", 120);
    return $plain->acquire(120) && $symfony->acquire(true) && $laravel->block(120)
"""
RENEW = "$symfony->refresh(); return $plain->renew() && $laravel->refresh()"
RELEASE = "$symfony->release(); return $plain->release() && $laravel->release()"


def test_under_sentinel(stack: ExitStack, programs: list[str]) -> None:
    primary, *replicas = start_group(stack, 2)
    config = f"""
        sentinel monitor locks {primary.host} {primary.port} 2
        sentinel down-after-milliseconds locks 3000
        sentinel failover-timeout locks 3000
    """
    sentinels = [stack.enter_context(Server(is_sentinel=True, config=config)) for _ in range(3)]
    until(lambda: all("slaves=2,sentinels=3" in each.info()["master0"] for each in sentinels), pause=0.2)

    def connect(php: str) -> Worker:
        default = dict(enumerate(f"tcp://{each.address}" for each in sentinels))
        options = {"replication": "sentinel", "service": "locks"}
        worker = Worker(stack, php).boot({"client": "predis", "default": default, "options": options})

        # Laravel uses predis, and the plain lock is the README's on phpredis.
        login = ["default", "any"]
        worker.define(sentinels=[each.address for each in sentinels], sentinelPassword=login, password=login)
        worker.run(readme_block("Sentinel::primary"))

        # Symfony's lock is that of an application, with a DSN that names the Sentinels.
        hosts = "&".join(f"host[{each.address}]" for each in sentinels)
        worker.boot_symfony(primary.folder, f"redis:?{hosts}&redis_sentinel=locks")
        return worker

    pairs = [(connect(php), connect(php)) for php in programs]
    hold_and_wait(pairs, primary)

    for server in (primary, sentinels[0]):
        server.process.send_signal(signal.SIGSTOP)
    renew_and_hand_off(pairs, replicas)


@with_each_php_and_predis
@pytest.mark.parametrize("given_as", ["urls", "connections"])
def test_predis_skips_silent_sentinels(stack: ExitStack, php: str, given_as: str) -> None:
    primary = stack.enter_context(Server())
    config = f"sentinel monitor locks {primary.host} {primary.port} 2"
    first, second, third = [stack.enter_context(Server(is_sentinel=True, config=config)) for _ in range(3)]

    worker = Worker(stack, php)
    worker.define(urls=[f"tcp://{each.address}?timeout=2" for each in (first, second, third)])
    worker.run(rf"""
        $connections = array_map((new Predis\Connection\Factory())->create(...), $urls);
        $connect = fn () => new Predis\Client(${given_as}, ['replication' => 'sentinel', 'service' => 'locks']);
    """)

    # Each call makes a new client, and has only one attempt.
    take = r"return (new Redislock\Locks($connect, retryFor: 0))->lock('k', 600)->run(fn () => true, wait: 0)"
    assert worker.run(take)

    for sentinel in (first, second):
        sentinel.process.send_signal(signal.SIGSTOP)
    assert worker.run(take)

    third.process.send_signal(signal.SIGSTOP)
    worker.send(take)
    assert worker.answer()["transient"]

    first.process.send_signal(signal.SIGCONT)
    assert worker.run(take), "a Sentinel that was skipped is asked again"


def test_in_a_cluster(stack: ExitStack, programs: list[str]) -> None:
    config = "cluster-enabled yes\ncluster-allow-replica-migration no"
    settings = ["replicas", 1, "quarantine-time", 30_000]
    primary, replica = [stack.enter_context(Server(config=config, settings=settings)) for _ in range(2)]
    other = stack.enter_context(Server(config=config))
    form_cluster(other, primary, replica)

    replica.call("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
    end_quarantine(primary, 1)

    timeout, read_timeout = re.findall(r"\$members, ([\d.]+), ([\d.]+)\)", readme_block("RedisCluster"))[0]
    timeouts = {"timeout": float(timeout), "read_timeout": float(read_timeout)}

    def connect(php: str, library: str) -> Worker:
        # phpredis asks a random member, so the README has it name all of them, and limit the wait for a silent one.
        members = [primary, other, replica] if library == "phpredis" else [primary, other]
        clusters = {"default": [address_of(member) for member in members]}
        options = {"cluster": "redis", "prefix": "app:"} | (timeouts if library == "phpredis" else {})
        worker = Worker(stack, php).boot({"client": library, "clusters": clusters, "options": options})

        # The prefix decides which member has a key without a tag, and each member needs its own mailbox.
        assert worker.run("""
            return array_product(array_map(
                fn ($key) => $locks->lock($key)->run(fn ($lock) => !(clone $lock)->acquire(0.05)), range('a', 'd'),
            ))
        """)
        return worker

    pairs = [(connect(php, library), connect(php, library)) for php in programs for library in LIBRARIES]
    hold_and_wait(pairs, primary)

    primary.process.send_signal(signal.SIGSTOP)
    replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    renew_and_hand_off(pairs, [replica])


def test_while_a_slot_migrates(stack: ExitStack, programs: list[str]) -> None:
    target, source = [stack.enter_context(Server(config="cluster-enabled yes")) for _ in range(2)]
    form_cluster(target, source)

    workers = {}
    for php, library in itertools.product(programs, LIBRARIES):
        redis = {"client": library, "clusters": {"default": [address_of(source)]}, "options": {"cluster": "redis"}}
        workers[Worker(stack, php).boot(redis, retry_for=0)] = library
    for worker in workers:
        assert worker.run("$lock = $locks->lock('{a}', 600, shared: true); return $lock->acquire()")

    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.call("CLUSTER", "MYID"))
    source.call("MIGRATE", target.host, target.port, "{a}", 0, 60_000)

    for worker, library in workers.items():
        worker.send("return $lock->renew()")
        answer = worker.answer()
        assert answer.get("value") or (library == "phpredis" and answer.get("transient")), answer

    for member in (target, source):
        member.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))
    for worker in workers:
        assert worker.run("return $lock->renew() && $lock->release()")


def hold_and_wait(pairs: list[tuple[Worker, Worker]], primary: Server) -> None:
    for number, (holder, waiter) in enumerate(pairs):
        assert holder.run(f"$key = '{{a}}{number}'; {TAKE}")
        waiter.send(f"$key = '{{a}}{number}'; {TAKE}")

    until(lambda: int(primary.info()["lock_waiters"]) == len(pairs), pause=0.1)


def renew_and_hand_off(pairs: list[tuple[Worker, Worker]], replicas: list[Server]) -> None:
    def successor() -> Server | None:
        return next((each for each in replicas if refusal(each) in ("", "QUARANTINE")), None)

    # An election may have to be repeated. The holders still have their connections to the silent primary.
    primary = until(successor, pause=0.2)
    for holder, _ in pairs:
        holder.send(RENEW)
    assert all(holder.value() for holder, _ in pairs)

    # A replica that lagged may have been promoted. The renewals have shown that it lacks no lease.
    with suppress(ServerError):
        primary.call("LOCK.QUARANTINE", "END")
    until(lambda: int(primary.info()["lock_waiters"]) == len(pairs), "all waiters are queued again", pause=0.1)

    for holder, waiter in pairs:
        fence = holder.run("return $laravel->fence()")
        assert holder.run(RELEASE)
        assert waiter.value()
        assert waiter.run("return $laravel->fence()") > fence
