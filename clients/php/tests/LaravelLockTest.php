<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Illuminate\Support\Facades\Cache;

/** The effect of each method of `Cache::lock()`, and of the store's options. */
final class LaravelLockTest extends LaravelTestCase
{
    public function testBlockKeepsTheLockUnlessItHasACallback(): void
    {
        $this->boot();
        $fail = fn () => throw new \DomainException('mine');

        $this->assertThrows(\DomainException::class, 'mine', fn () => Cache::lock('k', 600)->block(1, $fail));
        $this->assertSame(0, $this->server->exists($this->keyOf('k')));

        // Laravel's own lock also makes one attempt if the time is negative.
        $this->assertTrue(Cache::lock('k', 600)->block(-1));
        $this->assertSame(1, $this->server->exists($this->keyOf('k')));
    }

    public function testTheLeaseHasTheLengthThatWasAskedFor(): void
    {
        $this->boot();
        $lock = Cache::lock('k', 600);
        $steps = [
            [600, fn () => $lock->get()],
            [6000, fn () => $lock->refresh(6000)],
            [600, fn () => $lock->refresh()],
            [3000, fn () => Cache::restoreLock('k', $lock->owner())->refresh(3000)],
        ];

        foreach ($steps as [$seconds, $step]) {
            $this->assertTrue($step());
            $this->assertEqualsWithDelta($seconds, $this->server->ttl($this->keyOf('k')), 100);
        }
    }

    public function testALostLockIsNeitherRefreshedNorReleased(): void
    {
        $this->boot();
        $lost = Cache::lock('k', 600);
        $next = Cache::lock('k', 600);
        $this->assertTrue($lost->get());

        $this->server->del($this->keyOf('k'));
        $this->assertTrue($next->get());

        $this->assertFalse($lost->refresh());
        $this->assertFalse($lost->release());
        $this->assertTrue($next->refresh());
        $this->assertTrue($next->release());
    }

    public function testALockShowsItsOwnerTokenAndConnection(): void
    {
        $this->boot();
        $mine = Cache::lock('k', 600, 'ann');
        $other = Cache::lock('k', 600, 'ben');
        $this->assertTrue($mine->get());

        $this->assertTrue($mine->isOwnedByCurrentProcess());
        $this->assertFalse($other->isOwnedByCurrentProcess());
        $this->assertTrue($other->isOwnedBy('ann'));
        $this->assertFalse($mine->isOwnedBy('ben'));

        [$holder] = Cache::getStore()->locks()->holders(Cache::getPrefix() . 'k');
        $this->assertSame($holder->fence, $mine->fence());
        $this->assertSame('default', $mine->getConnectionName());
    }

    public function testALockReleasesWhatAnotherObjectHasTakenForItsOwner(): void
    {
        $this->boot();
        $lock = Cache::lock('k', 600);
        $this->assertTrue(Cache::lock('k', 600, $lock->owner())->get());

        $this->assertTrue($lock->release());

        $this->assertSame(0, $this->server->exists($this->keyOf('k')));
    }

    public function testTheOwnerOfALockOfLaravelsDriverReleasesIt(): void
    {
        $this->boot();
        $this->assertTrue(Cache::store('old')->lock('k', 600, 'ann')->get());

        $this->assertFalse(Cache::restoreLock('k', 'ben')->release());
        $this->assertTrue(Cache::restoreLock('k', 'ann')->release());
        $this->assertSame(0, $this->server->exists($this->keyOf('k')));
    }

    public function testAForcedReleaseLeavesTheOldLockOfAnotherTenant(): void
    {
        $this->boot();
        $this->setPrefix('ann:');
        $ann = Cache::lock('k', 600);
        $this->assertTrue($ann->get() && $ann->release());
        $this->assertTrue(Cache::store('old')->lock('k', 600)->get());

        $this->setPrefix('ben:');
        $ben = Cache::store('old')->lock('k', 600);
        $this->assertTrue($ben->get());
        $ann->forceRelease();

        $this->assertTrue($ben->release());
    }

    public function testAStoreMayHaveItsOwnPrefix(): void
    {
        $this->boot(['prefix' => 'own']);

        $this->assertTrue(Cache::lock('k', 600)->get());

        $this->assertStringStartsWith('app:own', $this->server->keys('*')[0]);
    }

    public function testOnlyTheNamedLocksGetASession(): void
    {
        $this->boot(['sessions' => ['job:*', 'framework/*']]);
        $hasSession = ['job:1' => true, 'other' => false, 'framework/schedule-1' => false];

        foreach ($hasSession as $name => $endsWithConnection) {
            $lock = Cache::lock($name, 600);
            $this->assertTrue($lock->get());

            $this->killConnections();
            $this->assertSame(!$endsWithConnection, $lock->refresh(), $name);
        }
    }
}
