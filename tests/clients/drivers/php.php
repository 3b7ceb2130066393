<?php

// The driver of the package for PHP. A PHP process does one thing at a time, so each lock and each query gets a worker
// process. All of them answer on the standard output.

declare(strict_types=1);

use Predis\Connection\Parameters;
use Redislock\Lock;
use Redislock\LockLost;
use Redislock\Locks;
use Redislock\Outcome;
use Redislock\Sentinel;
use Redislock\Symfony\Store;
use Redislock\Tests\Clients;
use Symfony\Component\Lock\Key;
use Symfony\Component\Lock\LockFactory;

require __DIR__ . '/../../../clients/php/tests/autoload.php';
require __DIR__ . '/php_signals.php';

/**
 * @param list<string> $words
 * @return array<string, string>
 */
function optionsIn(array $words): array
{
    return array_column(array_map(fn (string $word): array => explode('=', "$word=", 3), $words), 1, 0);
}

function clientWithTimeout(string $library, int $port, float $timeout): object
{
    if ($library === 'predis') {
        return new Predis\Client("tcp://127.0.0.1:$port?timeout=$timeout&read_write_timeout=$timeout");
    }

    $redis = new Redis();
    $redis->connect('127.0.0.1', $port, $timeout, null, 0, $timeout);

    return $redis;
}

function clientWithKeyspace(string $library, int $port, int $database, string $prefix): object
{
    if ($library === 'predis') {
        return new Predis\Client("tcp://127.0.0.1:$port?database=$database", ['prefix' => $prefix]);
    }

    $redis = new Redis();
    $redis->connect('127.0.0.1', $port);
    $redis->select($database);
    $redis->setOption(Redis::OPT_PREFIX, $prefix);

    return $redis;
}

/**
 * @param list<string> $ports Of the Sentinels.
 * @param array<string, string> $options
 */
function clientWithLogins(string $library, array $ports, array $options): object
{
    [$user, $password] = explode(':', $options['login']);
    [$sentinelUser, $sentinelPassword] = explode(':', $options['sentinel_login']);

    if ($library === 'predis') {
        // Before version 3, predis drops a Sentinel's user if it is in a URL or an array.
        $login = ['username' => $sentinelUser, 'password' => $sentinelPassword];
        $sentinels = array_map(fn (string $port): object => new Parameters(['port' => $port, ...$login]), $ports);

        return new Predis\Client($sentinels, [
            'replication' => 'sentinel',
            'service' => $options['sentinel'],
            'parameters' => ['username' => $user, 'password' => $password],
        ]);
    }

    $sentinels = array_map(fn (string $port): string => "127.0.0.1:$port", $ports);
    $primary = Sentinel::primary($options['sentinel'], $sentinels, ['auth' => [$sentinelUser, $sentinelPassword]]);

    $redis = new Redis();
    $redis->connect(...$primary);
    $redis->auth([$user, $password]);

    return $redis;
}

function logRelease(Outcome $outcome, string $key): void
{
    if ($outcome === Outcome::Released) {
        error_log("released $key");
    }
}

function connect(string $library, string $port, string ...$words): Locks
{
    $options = optionsIn($words);
    $ports = array_filter([$port, ...explode(',', $options['others'] ?? '')]);
    $sentinel = $options['sentinel'] ?? null;
    $retryFor = isset($options['retry_for']) ? (int) $options['retry_for'] / 1000 : null;
    $database = (int) ($options['db'] ?? 0);
    $prefix = $options['prefix'] ?? '';

    $connect = fn (): object => match (true) {
        isset($options['timeout']) => clientWithTimeout($library, (int) $port, (int) $options['timeout'] / 1000),
        $database !== 0 || $prefix !== '' => clientWithKeyspace($library, (int) $port, $database, $prefix),
        isset($options['login']) => clientWithLogins($library, $ports, $options),
        default => Clients::connect($library, $ports, $sentinel, isset($options['cluster'])),
    };

    $locks = new Locks($connect, $retryFor, logRelease(...));

    // phpredis shows its timeout only when it has connected once. The workers inherit what the package learns.
    if (isset($options['timeout'])) {
        $locks->holders('connect');
    }

    return $locks;
}

function answer(string $id, Closure $order): string
{
    try {
        $answer = $order();
    } catch (LockLost) {
        $answer = 'lost';
    } catch (Throwable $error) {
        $answer = 'error ' . strtr($error->getMessage(), "\n", ' ');
    }

    echo "$id $answer\n";

    return $answer;
}

function firstHolder(Locks $locks, string $key): string
{
    $holder = $locks->holders($key)[0] ?? null;
    if ($holder === null) {
        return 'free';
    }

    $identity = [$holder->fence, $holder->host ?? '-', $holder->processId ?? '-'];
    $times = [round($holder->age * 1000), round($holder->timeLeft * 1000)];
    $permits = $holder->permits > 1 ? ["permits=$holder->permits"] : [];

    return implode(' ', ['held', ...$identity, ...$times, $holder->label ?? '-', ...$permits]);
}

/** @param array<string, string> $options */
function lockOf(Locks $locks, string $key, float $ttl, array $options): Lock
{
    return $locks->lock(
        $key,
        $ttl,
        label: $options['label'] ?? null,
        shared: isset($options['shared']),
        limit: isset($options['limit']) ? (int) $options['limit'] : null,
        permits: (int) ($options['permits'] ?? 1),
        session: isset($options['session']),
    );
}

/** A signal handler cancels the wait, as in a queue worker. */
function acquire(Lock $lock, float $wait): string
{
    $cancellation = new Exception('cancelled');

    try {
        // This also unblocks the signal.
        pcntl_signal(SIGUSR1, fn () => throw $cancellation);
        $isGranted = $lock->acquire($wait);
        pcntl_signal(SIGUSR1, SIG_IGN);

        return $isGranted ? "granted {$lock->fence()}" : 'refused';
    } catch (Exception $error) {
        pcntl_signal(SIGUSR1, SIG_IGN);
        $lock->release();

        return $error === $cancellation ? 'cancelled' : throw $error;
    }
}

function acquireWithSymfony(Locks $locks, Key $key): string
{
    $store = new Store($locks);
    $lock = (new LockFactory($store))->createLockFromKey($key);

    return $lock->acquire(true) ? "granted {$store->fence($key)}" : 'refused';
}

/** @param resource $orders */
function serveLock(mixed $orders, string $id, string $verb, Locks $locks, string ...$words): void
{
    answer($id, function () use (&$lock, $verb, $locks, $words): string {
        if ($verb === 'takeover') {
            [$key, $owner, $ttl] = $words;
            $lock = $locks->lock($key, $ttl / 1000);

            return $lock->takeOver($owner) ? "granted {$lock->fence()}" : 'lost';
        }

        [$key, $ttl, $wait] = array_splice($words, 0, 3);
        if ($wait === 'symfony') {
            return acquireWithSymfony($locks, new Key($key));
        }

        $lock = lockOf($locks, $key, $ttl / 1000, optionsIn($words));

        return acquire($lock, $wait === 'forever' ? INF : $wait / 1000);
    });

    // The end of the script would repeat a release that has failed, so the worker then waits for another order.
    $answer = 'ok';
    while (($lock?->fence() !== null || str_starts_with($answer, 'error')) && $line = fgets($orders)) {
        [$id, $verb] = $words = explode(' ', rtrim($line));

        $answer = answer($id, fn (): string => match ($verb) {
            'check' => $lock->isHeld(),
            'owned' => $lock->isHeld(askServer: true),
            'renew' => $lock->renew(isset($words[3]) ? $words[3] / 1000 : null),
            'release' => $lock->release(),
            'guard' => $lock->guarded('INCR', end($words)),
        } ? 'ok' : 'lost');
    }
}

ini_set('default_socket_timeout', '3600');
pcntl_sigprocmask(SIG_BLOCK, [SIGUSR1]);

// The workers inherit the compiled classes.
foreach (glob(__DIR__ . '/../../../clients/php/src/{,Internal/}*.php', GLOB_BRACE) as $file) {
    require_once $file;
}

$clients = [];
$workers = [];

while ($line = fgets(STDIN)) {
    [$id, $verb, $subject] = $words = explode(' ', rtrim($line));
    $arguments = array_slice($words, 3);

    if ($verb === 'connect') {
        answer($id, function () use (&$clients, $argv, $subject, $arguments): string {
            $clients[$subject] = connect($argv[1], $subject, ...$arguments);

            return 'ok with=timeout,retry_for,owned,log,forever,symfony,db,prefix,resizable,takeover,login'
                . ' without=background,also,close,get';
        });
    } elseif ($verb === 'cancel') {
        posix_kill($workers[$subject]['process'], SIGUSR1);
        echo "$id ok\n";
    } elseif (in_array($verb, ['acquire', 'takeover', 'holders'], true)) {
        [$sender, $receiver] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
        $workers[$id] = ['process' => pcntl_fork(), 'orders' => $sender];

        if ($workers[$id]['process'] === 0) {
            unset($workers, $sender);
            $verb !== 'holders'
                ? serveLock($receiver, $id, $verb, $clients[$subject], ...$arguments)
                : answer($id, fn (): string => firstHolder($clients[$subject], ...$arguments));
            exit;
        }
    } else {
        fwrite($workers[$subject]['orders'], $line);
    }
}
