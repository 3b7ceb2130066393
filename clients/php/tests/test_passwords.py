"""No log line, error message or dump of the package shows a password."""

from contextlib import ExitStack
from pathlib import Path

import pytest
from support import Worker, address_of, readme_block
from versions import DOWNLOADED, with_each_php

from kit.server import Server

MARK = "hunter2"
PASSWORD = f"{MARK}-primary"
SENTINEL_PASSWORD = f"{MARK}-sentinel"

# Each makes `$locks`, and puts further objects of the package into `$objects`.
SETUPS = {
    "phpredis through Sentinel": readme_block("Sentinel::primary"),
    "predis": r"$locks = new Redislock\Locks(fn () => new Predis\Client($url), onEvent: fn () => $url)",
    "predis through Sentinel": r"""
        $options = ['replication' => 'sentinel', 'service' => 'locks', 'parameters' => ['password' => $password]];
        $urls = ["tcp://$sentinels[0]?password=$sentinelPassword"];
        $locks = new Redislock\Locks(fn () => new Predis\Client($urls, $options))
    """,
    "Symfony": r"""
        $locks = new Redislock\Locks(fn () => Symfony\Component\Cache\Adapter\RedisAdapter::createConnection($url));
        $objects = [new Redislock\Symfony\Store($locks)]
    """,
    "Laravel": r"""
        $app = Redislock\Tests\LaravelApp::boot(['client' => 'phpredis', 'default' => $address + compact('password')]);
        $locks = $app['cache']->getStore()->locks();
        $objects = [$app['cache']->getStore(), $app['cache']->lock('cached')];
        $objects[] = $app->make(Redislock\Laravel\EventMutex::class);
        $objects[] = $app->make(Redislock\Laravel\SchedulingMutex::class)
    """,
}

FAIL_TO_LOCK = r"""
    try {
        $locks->lock('free')->acquire(0.2);
    } catch (Redislock\ServerError $error) {
        return $error->getMessage();
    }
"""

REFUSE_LOGINS = r"""
    $admin = new Redis();
    $admin->connect($address['host'], $address['port']);
    $admin->auth($password);
    $admin->rawCommand('ACL', 'SETUSER', 'default', 'resetpass', '>another');
    $admin->rawCommand('CLIENT', 'KILL', 'TYPE', 'normal')
"""


@with_each_php
@pytest.mark.parametrize("setup", SETUPS)
def test_a_refused_login_and_an_outage_show_no_password(stack: ExitStack, php: str, setup: str, tmp_path: Path) -> None:
    primary = stack.enter_context(Server(config=f"requirepass {PASSWORD}"))

    # predis 1 sends no password to a Sentinel.
    is_open = setup == "predis through Sentinel" and php not in DOWNLOADED
    config = f"""
        requirepass "{"" if is_open else SENTINEL_PASSWORD}"
        sentinel monitor locks {primary.host} {primary.port} 1
        sentinel auth-pass locks {PASSWORD}
    """
    sentinel = stack.enter_context(Server(is_sentinel=True, config=config))

    log = tmp_path / "log"
    worker = Worker(stack, php)
    worker.define(address=address_of(primary), url=f"redis://:{PASSWORD}@{primary.address}", password=PASSWORD)
    worker.define(sentinels=[sentinel.address], sentinelPassword=SENTINEL_PASSWORD, log=str(log), objects=[])
    worker.run("ini_set('error_log', $log)")
    worker.run(SETUPS[setup])

    assert worker.run("$lock = $locks->lock('held', 600); return $lock->acquire()")
    assert worker.run("$session = $locks->lock('session', session: true); return $session->acquire()")
    dump = worker.run("return print_r([$locks, $lock, $session, $objects], true)")

    worker.run(REFUSE_LOGINS)
    refusal = worker.run(FAIL_TO_LOCK)

    primary.kill()
    sentinel.kill()
    outage = worker.run(FAIL_TO_LOCK)
    worker.send("$lock->release()")
    assert worker.answer()["transient"]

    assert "the release of 'held' failed" in log.read_text()
    assert "held" in dump
    for text in (refusal, outage, log.read_text(), dump):
        assert text
        assert [line for line in text.splitlines() if MARK in line] == []


@pytest.mark.parametrize("ending", ["failed.", "failed: .", "failed: Connection refused"])
def test_the_dsn_in_an_error_of_an_older_symfony_is_left_out(stack: ExitStack, php: str, ending: str) -> None:
    worker = Worker(stack, php)
    worker.define(message=f'Redis connection "redis://:{PASSWORD}@127.0.0.1" {ending}')
    worker.run(r"""
        $failure = new Symfony\Component\Cache\Exception\InvalidArgumentException($message);
        $locks = new Redislock\Locks(fn () => throw $failure, retryFor: 0)
    """)

    message = worker.run(FAIL_TO_LOCK)

    assert "connection" in message.lower()
    assert MARK not in message


@pytest.mark.parametrize("url", [f"redis://:{PASSWORD}@ADDRESS", f"tcp://ADDRESS?password={PASSWORD}"])
def test_the_url_of_a_sentinel_is_refused_without_its_password(stack: ExitStack, php: str, url: str) -> None:
    primary = stack.enter_context(Server())
    config = f"sentinel monitor locks {primary.host} {primary.port} 1"
    sentinel = stack.enter_context(Server(is_sentinel=True, config=config))

    worker = Worker(stack, php)
    worker.define(address=sentinel.address, url=url.replace("ADDRESS", sentinel.address))
    assert worker.run(r"return Redislock\Sentinel::primary('locks', [$address])") == [primary.host, primary.port]

    message = worker.run(r"""
        try {
            Redislock\Sentinel::primary('locks', [$url]);
        } catch (InvalidArgumentException $error) {
            return $error->getMessage();
        }
    """)
    assert "must be host:port" in message
    assert MARK not in message
