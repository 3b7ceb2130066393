<?php

// The contestants that are written in PHP: `locks.php alone|hot NAME URL NUMBER`. contestants.py describes the orders.
// Both are Laravel's `Cache::lock()` on phpredis, and each worker is a process.
// With the variable APPLICATION, `alone` runs that case in an application with its defaults.

declare(strict_types=1);

use Illuminate\Cache\RedisStore;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;
use Illuminate\Support\Facades\Cache;
use Redislock\Laravel\CacheStore;
use Redislock\Tests\LaravelApp;

require __DIR__ . '/../../../clients/php/tests/autoload.php';

const LEASE_SECONDS = 30;
const WAIT_SECONDS = 3600;
const HOT_WORK_MICROSECONDS = 1000;

function microseconds(): float
{
    return hrtime(true) / 1000;
}

/** It connects at its first use, so each worker has its own connection. */
function store(string $name, string $url): RedisStore
{
    $redis = new RedisManager(new Container(), 'phpredis', ['default' => ['url' => $url]]);

    return match ($name) {
        'redislock' => new CacheStore($redis, []),
        'Laravel' => new RedisStore($redis),
    };
}

/** @return Closure(): bool Takes and releases a lock. */
function inApplication(string $case, string $name, string $url): Closure
{
    // Laravel's default configuration names the database, so each new connection sends SELECT.
    $default = ['url' => $url, 'database' => '0'];
    $redis = ['client' => 'phpredis', 'options' => ['prefix' => 'app:'], 'default' => $default];

    $app = LaravelApp::boot($redis, ['driver' => $name === 'Laravel' ? 'redis' : $name]);
    $app['redis']->connection()->ping();

    return match ($case) {
        'long' => fn (): bool => Cache::lock('bench', 60)->get(fn () => true),
        // Each request has a new cache store. Its `default` connection is open, as after reading the session.
        'request' => function (): bool {
            Cache::forgetDriver();

            return Cache::lock('bench', 60)->get(fn () => true);
        },
        // What the dispatcher and the worker do with the lock, without the queue.
        'job' => function (): bool {
            $isUnique = Cache::lock('laravel_unique_job:bench')->get();
            Cache::lock('laravel_unique_job:bench')->forceRelease();

            return $isUnique;
        },
    };
}

/** @return list<float> */
function alone(Closure $pair, int $count, float $end): array
{
    $pairs = [];

    while (count($pairs) < $count && microseconds() < $end) {
        $start = microseconds();
        $pair() || throw new RuntimeException('the lock is taken');
        $pairs[] = microseconds() - $start;
    }

    return $pairs;
}

/** @return list<float> */
function contend(RedisStore $store, float $end): array
{
    $waits = [];

    while (($start = microseconds()) < $end) {
        $lock = $store->lock('bench', LEASE_SECONDS);
        $lock->block(WAIT_SECONDS);
        $waits[] = min(microseconds(), $end) - $start;

        usleep(HOT_WORK_MICROSECONDS);
        $lock->release();
    }

    return $waits;
}

/** @return list<float> */
function hot(RedisStore $store, int $workers, float $end): array
{
    $results = [];

    while (count($results) < $workers) {
        [$sender, $results[]] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);

        if (pcntl_fork() === 0) {
            fwrite($sender, json_encode(contend($store, $end)) . "\n");
            exit;
        }
        fclose($sender);
    }

    return array_merge(...array_map(fn (mixed $result): array => json_decode(fgets($result)), $results));
}

[, $what, $name, $url, $number] = $argv;

$ownKey = 'free:' . getmypid();

// The workers inherit the classes that this loads.
store($name, $url)->lock($ownKey, LEASE_SECONDS)->block(WAIT_SECONDS, fn () => true);
$store = store($name, $url);
$pair = getenv('APPLICATION')
    ? inApplication(getenv('APPLICATION'), $name, $url)
    : fn (): bool => $store->lock($ownKey, LEASE_SECONDS)->get(fn () => true);
echo "[]\n";

while (fscanf(STDIN, '%d %f', $count, $seconds) === 2) {
    $end = microseconds() + $seconds * 1e6;

    echo json_encode(match ($what) {
        'alone' => alone($pair, $count, $end),
        'hot' => hot($store, (int) $number, $end),
    }), "\n";
}
