"""The recipes of docs/recipes.md run as they stand there."""

import re

from conftest import PROGRAM, ROOT, output, port_of, start

MANUAL = (ROOT / "docs/recipes.md").read_text()
LOCK, PHPREDIS, PREDIS, LARAVEL = re.findall(r"```php\n(.*?)```", MANUAL, re.DOTALL)
LIBRARIES = "require 'Predis/autoload.php'; require 'Illuminate/Cache/autoload.php';\n"


def php(code, server):
    code = LIBRARIES + code.replace("6379", str(port_of(server)))
    return output(start(["php", "-d", "zend.assertions=1", "-d", "assert.exception=1", "-r", code], server))


# What an application relies on, with each of the two clients.
USE = """
$first = new ServerLock($send, 'k');
$second = new ServerLock($send, 'k');
assert($first->acquire() && $first->isHeld() && $first->fence > 0);
assert(!$second->acquire(0) && !$second->acquire(50) && !$second->isHeld());
$worker = new ServerLock($send, 'k', 600_000, $first->owner);
assert($worker->renew() && $worker->fence === $first->fence && $send('PTTL', 'k') > 30_000);
$short = new ServerLock($send, 'k', 100, $first->owner);
assert($short->renew() && $second->acquire() && !$short->isHeld());
assert(!$first->renew() && !$first->release());
assert((new ServerLock($send, 'k', owner: $second->owner))->release() && !$second->renew());
// The drift allowance leaves nothing of 2 ms.
$tiny = new ServerLock($send, 'tiny', 2);
assert($tiny->acquire() && !$tiny->isHeld());
try {
    $send('LOCK.RENEW', 'k', 'owner', 0);
    assert(false);
} catch (RedisException | Predis\\PredisException $error) {
    assert(str_contains($error->getMessage(), 'ttl must be'));
}
echo 'done';
"""


def test_phpredis(mixed_first):
    printed = php(LOCK + PHPREDIS + USE, mixed_first)
    assert re.fullmatch(r"held, token \d{16}\ndone", printed)


def test_phpredis_after_a_wait_that_it_gave_up(mixed_first):
    code = """
$first = new ServerLock($send, 'k');
$second = new ServerLock($send, 'k');
assert($first->acquire());
$redis->setOption(Redis::OPT_READ_TIMEOUT, 0.2);
try {
    $second->acquire(600_000);
    assert(false);
} catch (RedisException) {
}
$redis->setOption(Redis::OPT_READ_TIMEOUT, 15);
// The server may serve the new connection before it sees the end of the old one.
for ($end = time() + 10; $send('LOCK.WAITERS', 'k') !== []; usleep(10_000)) {
    assert(time() < $end);
}
assert($first->release());
"""
    php(LOCK + PHPREDIS + code, mixed_first)


def test_predis(mixed_first):
    printed = php(LOCK + PREDIS + USE, mixed_first)
    assert re.fullmatch(r"held, token \d{16}\ndone", printed)


def test_laravel(mixed_first):
    code = """
$redis = new Predis\\Client('tcp://127.0.0.1:6379');
$first = new LaravelLock($redis, 'k', 10);
$second = new LaravelLock($redis, 'k', 10);
assert($first->get() && !$second->get() && $first->owner() !== $second->owner());
try {
    $second->block(1);
    assert(false);
} catch (Illuminate\\Contracts\\Cache\\LockTimeoutException) {
}
assert($first->release() && !$first->release());
assert($second->block(1, fn () => $first->get() ? 'two' : 'one') === 'one');
assert($first->get(fn () => 'free') === 'free');
assert((fn () => $this->isOwnedByCurrentProcess())->call($second) === false);
assert($first->block(1) === true);
$second->forceRelease();
assert(!$first->release());
"""
    php(LARAVEL + code, mixed_first)


def test_shell(mixed_first, tmp_path, monkeypatch):
    recipe = "".join(re.findall(r"```sh\n(.*?)```", MANUAL, re.DOTALL))
    monkeypatch.chdir(tmp_path)
    script = tmp_path / "make-report.sh"
    script.write_text("#!/bin/sh\nredis-cli -u $REDIS_URL LOCK.INFO nightly-report\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", str(PROGRAM.parent), prepend=":")
    printed = output(start(["sh", "-ec", recipe.replace("6379", str(port_of(mixed_first)))], mixed_first))
    assert "exclusive" in printed
    assert mixed_first.exists("nightly-report", "export:7") == 0
