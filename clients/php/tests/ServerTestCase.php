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

    protected function killConnections(): void
    {
        $this->server->rawCommand('CLIENT', 'KILL', 'TYPE', 'normal');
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
