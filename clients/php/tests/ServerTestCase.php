<?php

declare(strict_types=1);

namespace Redislock\Tests;

use PHPUnit\Framework\TestCase;
use Redislock\Locks;

/** run.py starts a server for each run, and names it and the library in the environment. */
abstract class ServerTestCase extends TestCase
{
    protected \Redis $server;
    protected Locks $locks;

    protected function setUp(): void
    {
        $this->server = Clients::connect('phpredis', [getenv('PORT')]);
        $this->server->config('SET', 'min-replicas-to-write', '0');
        $this->server->config('SET', 'timeout', '0');
        $this->server->flushAll();

        $this->locks = new Locks(self::connect(...));
    }

    protected static function connect(): object
    {
        return Clients::connect(getenv('LIBRARY'), [getenv('PORT')]);
    }

    protected function requireGuardedCommands(): void
    {
        if (str_starts_with($this->server->info('server')['redis_version'], '6.')) {
            $this->markTestSkipped('Redis 6.2 has no guarded commands');
        }
    }

    protected function killConnections(): void
    {
        $this->server->rawCommand('CLIENT', 'KILL', 'TYPE', 'normal');
    }

    /** @return array<string, int> How often the call sends each command of the module. */
    protected function commandsOf(\Closure $call): array
    {
        $this->server->rawCommand('CONFIG', 'RESETSTAT');
        $call();

        $statistics = strtolower($this->server->rawCommand('INFO', 'commandstats'));
        preg_match_all('/lock\.(?<name>\w+):calls=(?<calls>\d+)/', $statistics, $found);

        return array_combine($found['name'], array_map(intval(...), $found['calls']));
    }

    protected function warningsOf(\Closure $call): string
    {
        $file = tempnam(getcwd(), 'log');
        $usualFile = ini_set('error_log', $file);

        try {
            $call();
        } finally {
            ini_set('error_log', $usualFile);
        }

        return file_get_contents($file);
    }

    /** @param class-string<\Throwable> $class */
    protected function assertThrows(string $class, string $words, \Closure $call): void
    {
        try {
            $call();
        } catch (\Throwable $error) {
            $this->assertInstanceOf($class, $error, "$error");
            $this->assertStringContainsString($words, $error->getMessage());

            return;
        }

        $this->fail("$class was not thrown");
    }
}
