<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\Locks;
use Redislock\ServerError;

/** Mistakes of the application, and whether their errors name the cause. */
final class RequestErrorTest extends ServerTestCase
{
    public function testAGuardedCommandNeedsTheClientsPrefix(): void
    {
        $this->requireGuardedCommands();
        $this->server->set('app:stock', '5');
        $lock = self::locksWithPrefix('app:')->lock('k');
        $this->assertTrue($lock->acquire());

        $this->assertThrows(\InvalidArgumentException::class, "'app:'", fn () => $lock->guarded('DECRBY', 'stock', 1));
        $this->assertSame(0, $this->server->exists('stock'));

        $this->assertSame(4, $lock->guarded('DECRBY', 'app:stock', 1));
        $this->assertSame(1, $lock->guarded('BITOP', 'NOT', 'app:inverse', 'app:stock'));
        $this->assertSame('PONG', $lock->guarded('PING'));
    }

    public function testARequestForAKeyWithDataNamesTheFullKey(): void
    {
        $this->server->rPush('app:stock', '5');
        $lock = self::locksWithPrefix('app:')->lock('stock');

        $advice = "the key 'app:stock' holds other data, and a lock needs its own key";
        $this->assertThrows(ServerError::class, $advice, $lock->acquire(...));
    }

    public function testAWaitWithoutItsPermissionFailsUntilTheUserGetsIt(): void
    {
        $this->server->rawCommand('ACL', 'SETUSER', 'default', '-lock.next');

        try {
            $this->assertTrue($this->locks->lock('k', 600)->acquire());
            $this->assertFalse($this->locks->lock('k')->acquire(0));
            $this->assertThrows(ServerError::class, '+lock.next', fn () => $this->locks->lock('k')->acquire(INF));
            $this->assertTrue($this->locks->lock('free')->acquire());
        } finally {
            $this->server->rawCommand('ACL', 'SETUSER', 'default', '+@all');
        }

        $this->assertFalse($this->locks->lock('k')->acquire(0.05));
    }

    private static function locksWithPrefix(string $prefix): Locks
    {
        return new Locks(function () use ($prefix): object {
            if (getenv('LIBRARY') === 'predis') {
                return new \Predis\Client(['port' => getenv('PORT')], ['prefix' => $prefix]);
            }

            $redis = self::connect();
            $redis->setOption(\Redis::OPT_PREFIX, $prefix);

            return $redis;
        });
    }
}
