<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\Symfony\Store;
use Symfony\Component\Lock\Exception\LockConflictedException;
use Symfony\Component\Lock\Exception\UnserializableKeyException;
use Symfony\Component\Lock\Key;
use Symfony\Component\Lock\Lock;
use Symfony\Component\Lock\Store\RedisStore;

final class SymfonyTest extends ServerTestCase
{
    public function testReadersShareAndAreUpgradedAndDowngraded(): void
    {
        $first = $this->lock();
        $second = $this->lock();

        for ($round = 0; $round < 2; $round++) {
            $this->assertTrue($first->acquireRead() && $second->acquireRead());
            $this->assertFalse($first->acquire());
            $this->assertTrue($first->isAcquired());

            $second->refresh(1);
            $this->assertTrue($first->acquire(true) && $first->acquire());
            $this->assertFalse($second->isAcquired() || $second->acquireRead());
        }

        unset($first);
        $this->assertSame(0, $this->server->dbSize());
    }

    public function testALostLockIsExpiredAndCanBeTakenAgain(): void
    {
        $lock = $this->lock();
        $lock->acquire();
        $this->assertLessThan(60, $lock->getRemainingLifetime());
        $this->server->del('k');

        $this->assertThrows(LockConflictedException::class, '', $lock->refresh(...));
        $this->assertTrue($lock->isExpired());
        $this->assertTrue($lock->acquire());
    }

    public function testASerializedKeyCarriesItsLockUnlessThatHasASession(): void
    {
        $key = new Key('k');
        $store = new Store($this->locks);
        $store->save($key);

        $received = unserialize(serialize($key));
        $this->assertSame($this->locks->holders('k')[0]->fence, $store->fence($received));
        $store->putOffExpiration($received, 600);
        $this->assertGreaterThan(300, $this->server->ttl('k'));
        $store->delete($received);
        $this->assertFalse($store->exists($key));

        (new Store($this->locks, session: true))->save($key);
        $this->assertThrows(UnserializableKeyException::class, '', fn () => serialize($key));
    }

    public function testKeysFromAnEarlierReleaseStillWork(): void
    {
        $this->server->rawCommand('LOCK.ACQUIRE', 'k', 'ann', 600_000);
        $store = new Store($this->locks);
        $key = new Key('k');

        // Its JSON names no owner, so that lock can only expire.
        $key->setState(Store::class, json_decode('{"locks":{},"hasCopies":false}', true));
        $store->delete($key);
        $this->assertSame(1, $this->server->exists('k'));

        $serialized = 'O:26:"Redislock\Symfony\KeyState":1:{s:6:"owners";a:1:{i:0;s:3:"ann";}}';
        $key->setState(Store::class, unserialize($serialized));
        $store->delete($key);
        $this->assertSame(0, $this->server->exists('k'));
    }

    public function testAKeyIsNotExclusiveAfterItsCopyWasDowngraded(): void
    {
        $key = new Key('k');
        $store = new Store($this->locks);
        $store->save($key);
        $store->saveRead(unserialize(serialize($key)));

        $reader = $this->lock();
        $this->assertTrue($reader->acquireRead());
        $this->assertThrows(LockConflictedException::class, '', fn () => $store->save($key));

        $reader->release();
        $store->save($key);
        $this->assertFalse($reader->acquireRead());
    }

    public function testAKeyKeepsTheLeaseThatItsCopyHasExtended(): void
    {
        $key = new Key('k');
        $store = new Store($this->locks, initialTtl: 2);
        $store->save($key);
        $fence = $store->fence($key);

        $copy = unserialize(serialize($key));
        $store->putOffExpiration($copy, 600);
        sleep(2);

        $this->assertTrue((new Lock($key, $store, 60, false))->acquire());
        $this->assertSame($fence, $store->fence($key));
        $this->assertTrue($store->exists($copy));
    }

    public function testItAndRedisStoreExcludeEachOther(): void
    {
        $old = new Lock(new Key('k'), new RedisStore($this->server), 60, false);
        $new = $this->lock();

        $this->assertTrue($old->acquire());
        $this->assertFalse($new->acquire() || $new->acquireRead());
        $old->release();

        $this->assertTrue($new->acquire());
        $this->assertThrows(\RuntimeException::class, 'Failed to acquire', $old->acquire(...));
    }

    private function lock(): Lock
    {
        return new Lock(new Key('k'), new Store($this->locks), 60);
    }
}
