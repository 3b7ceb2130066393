<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\Locks;
use Redislock\Symfony\Store;
use Symfony\Component\Lock\Exception\LockConflictedException;
use Symfony\Component\Lock\Key;
use Symfony\Component\Lock\Store\CombinedStore;
use Symfony\Component\Lock\Strategy\UnanimousStrategy;

/** The effect of each method of the store. Symfony's Lock would hide some, since it refreshes after each grant. */
final class SymfonyStoreTest extends ServerTestCase
{
    public function testBlockingCallsWaitAndTakeTheirMode(): void
    {
        $store = new Store($this->locks);

        foreach (['waitAndSave' => false, 'waitAndSaveRead' => true] as $method => $isShared) {
            $this->server->rawCommand('LOCK.ACQUIRE', $method, 'rival', 300);

            $store->$method(new Key($method));

            $this->assertSame($isShared, $this->locks->holders($method)[0]->shared);
        }
    }

    public function testEachSaveGivesTheInitialTtl(): void
    {
        $store = new Store($this->locks, initialTtl: 900);
        $key = new Key('k');

        $store->save($key);
        $this->assertEqualsWithDelta(900, $this->server->ttl('k'), 100);
        $this->assertEqualsWithDelta(900, $key->getRemainingLifetime(), 100);

        $store->putOffExpiration($key, 300);
        $store->save($key);
        $this->assertEqualsWithDelta(900, $this->server->ttl('k'), 100);
    }

    public function testOnlyASavedKeyCanBeExtended(): void
    {
        $store = new Store($this->locks);
        $key = new Key('k');
        $store->save($key);

        $store->putOffExpiration($key, 600);

        $this->assertThrows(LockConflictedException::class, '', fn () => $store->putOffExpiration(new Key('k'), 600));
    }

    public function testOnlyASessionEndsWithItsConnection(): void
    {
        foreach ([false, true] as $session) {
            $store = new Store($this->locks, session: $session);
            $key = new Key($session ? 'session' : 'plain');
            $store->save($key);

            $this->killConnections();

            $this->assertSame(!$session, $store->exists($key));
        }
    }

    public function testAKeyInJsonCarriesItsLockAndLeavesItsExpiry(): void
    {
        $store = new Store($this->locks);
        $key = new Key('k');
        $store->save($key);
        $store->putOffExpiration($key, 6000);

        $received = new Key('k');
        $received->setState(Store::class, json_decode(json_encode($key->getState(Store::class)), true));

        $this->assertTrue($store->exists($received));
        $this->assertEqualsWithDelta(6000, $this->server->ttl('k'), 100);
    }

    public function testEachStoreOfACombinedStoreHasItsOwnLease(): void
    {
        $otherDatabase = new Locks(function (): object {
            $client = self::connect();
            $client->select(1);

            return $client;
        });
        $store = new CombinedStore([new Store($this->locks), new Store($otherDatabase)], new UnanimousStrategy());
        $key = new Key('k');

        $store->save($key);
        $this->assertCount(2, $this->server->info('keyspace'));

        $store->delete(unserialize(serialize($key)));
        $this->assertCount(0, $this->server->info('keyspace'));
    }
}
