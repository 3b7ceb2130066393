<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\ConnectionError;
use Redislock\Locks;
use Redislock\ServerError;
use Redislock\Symfony\Store;
use Symfony\Component\Lock\Exception\LockAcquiringException;
use Symfony\Component\Lock\LockFactory;

/** A holder must not rely on a lease that may have ended, also when two causes come together. */
final class LostLeaseTest extends ServerTestCase
{
    public function testARefusedRenewalThrowsTheErrorOfTheServer(): void
    {
        $lock = (new Locks(self::connect(...), retryFor: 0))->lock('k', 600);
        $this->assertTrue($lock->acquire());

        $this->server->config('SET', 'min-replicas-to-write', '1');
        $this->assertThrows(ServerError::class, 'NOREPLICAS', fn () => $lock->renew(60));
    }

    public function testAnInnerReleaseReportsAnExpiryThatNobodyHasNoticed(): void
    {
        $lock = $this->locks->lock('k', 600);
        for ($holds = 0; $holds < 3; $holds++) {
            $this->assertTrue($lock->acquire());
        }
        $this->assertTrue($lock->release());

        $lock->renew(0.2);
        usleep(200_000);

        $this->assertFalse($lock->release());
    }

    public function testADowngradeReportsThatTheLockWasDeleted(): void
    {
        $lock = $this->locks->lock('k', 600);
        $this->assertTrue($lock->acquire());
        $this->server->del('k');

        $this->assertFalse($lock->downgrade());
        $this->assertFalse($lock->isHeld());
    }

    public function testNoUpgradeFollowsAnUnansweredDowngrade(): void
    {
        $lock = $this->locks->lock('k', 600);
        $this->assertTrue($lock->acquire());
        $this->assertTrue($lock->downgrade());
        $this->assertTrue($lock->upgrade());

        // The first copy of this downgrade could arrive after an upgrade, and let readers in.
        $this->killConnections();
        $this->assertTrue($lock->downgrade());

        $this->assertThrows(ServerError::class, 'release the lock first', $lock->upgrade(...));
    }

    public function testASessionIsLostWhenTheClientClosesItsConnection(): void
    {
        $lock = (new Locks(self::connect(...), retryFor: 1))->lock('k', 600, session: true);
        $this->assertTrue($lock->acquire());
        $this->assertGreaterThan(0, $lock->timeLeft());

        $this->server->rawCommand('CLIENT', 'PAUSE', 60_000, 'WRITE');
        try {
            $this->assertThrows(ConnectionError::class, '', fn () => $lock->guarded('INCR', 'count'));
        } finally {
            $this->server->rawCommand('CLIENT', 'UNPAUSE');
        }

        // Unlike isHeld(), this does not ask the server.
        $this->assertSame(0.0, $lock->timeLeft());
    }

    public function testAReleaseReportsThatTheConnectionOfItsSessionHadEnded(): void
    {
        $lock = $this->locks->lock('k', 600, session: true);
        $this->assertTrue($lock->acquire());
        $this->assertTrue($lock->release());

        $this->assertTrue($lock->acquire());
        $this->killConnections();

        $this->assertFalse($lock->release());
    }

    public function testAFailedRefreshLeavesSymfonysLockItsOldLifetime(): void
    {
        $store = new Store(new Locks(self::connect(...), retryFor: 0));
        $lock = (new LockFactory($store))->createLock('k', 60, autoRelease: false);
        $this->assertTrue($lock->acquire());

        $this->server->config('SET', 'min-replicas-to-write', '1');
        $this->assertThrows(LockAcquiringException::class, '', fn () => $lock->refresh(600));

        $this->assertFalse($lock->isExpired());
        $this->assertLessThan(60, $lock->getRemainingLifetime());
    }
}
