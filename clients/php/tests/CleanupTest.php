<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\ConnectionError;
use Redislock\Lock;
use Redislock\Locks;
use Redislock\Outcome;
use Redislock\ServerError;

/** What a call must undo when it ends, and what it must leave alone. */
final class CleanupTest extends ServerTestCase
{
    public function testARefusedRequestLeavesNoHold(): void
    {
        $rival = $this->locks->lock('k', 600);
        $lock = $this->locks->lock('k', 600);
        $this->assertTrue($rival->acquire());
        $this->assertFalse($lock->acquire(0));
        $this->assertTrue($rival->release());

        $this->assertTrue($lock->acquire());
        $this->assertTrue($lock->release());

        $this->assertSame(0, $this->server->exists('k'));
    }

    public function testRunLeavesALeaseThatItsWorkHasTakenAnew(): void
    {
        $lock = $this->locks->lock('k', 600);

        $this->assertTrue($lock->run(fn (Lock $same) => $same->release() && $same->acquire()));

        $this->assertTrue($lock->isHeld(askServer: true));
    }

    public function testAKeptReleaseDoesNotReportALossAgain(): void
    {
        $outcomes = new \ArrayObject();
        $locks = new Locks(self::connect(...), 0, fn (Outcome $outcome) => $outcomes->append($outcome));
        $lock = $locks->lock('k', 600);
        $this->assertTrue($lock->acquire());

        $this->server->del('k');
        $this->assertFalse($lock->renew());
        $this->failToRelease($lock);
        $locks->holders('k');

        $this->assertSame([Outcome::Granted, Outcome::Lost], $outcomes->getArrayCopy());
    }

    /** A worker that makes a `Locks` for each job would otherwise run out of sockets. */
    public function testNothingKeepsAClientAfterItsReleases(): void
    {
        $locks = new Locks(function () use (&$latestClient): object {
            $client = self::connect();
            $latestClient = \WeakReference::create($client);

            return $client;
        }, retryFor: 0);

        $lock = $locks->lock('kept', 600);
        $this->assertTrue($lock->acquire());
        $this->failToRelease($lock);
        $this->assertTrue($locks->lock('session', 600, session: true)->run(fn () => true));
        $this->assertNotNull($latestClient->get());

        unset($locks, $lock);
        gc_collect_cycles();

        $this->assertNull($latestClient->get());
    }

    public function testARequestThatWasNeverSentNeedsNoRelease(): void
    {
        $isDown = true;
        $locks = new Locks(function () use (&$isDown): object {
            return $isDown ? throw new \RedisException('Connection refused') : self::connect();
        }, retryFor: 0);
        $this->assertThrows(ConnectionError::class, 'refused', fn () => $locks->lock('k')->acquire(0));

        $isDown = false;

        $this->assertSame(['info' => 1], $this->commandsOf(fn () => $locks->holders('k')));
    }

    public function testTheErrorHandlerAndTheSocketTimeoutAreRestored(): void
    {
        $failing = new Locks(fn () => throw new \RedisException('Connection refused'), retryFor: 0);
        $usualTimeout = ini_set('default_socket_timeout', '77');
        $handler = fn (): bool => false;
        set_error_handler($handler);

        $this->assertSame([], $this->locks->holders('k'));
        $this->assertThrows(ConnectionError::class, 'refused', fn () => $failing->holders('k'));

        // PHP shows the present handler only when it is replaced.
        $presentHandler = set_error_handler(null);
        restore_error_handler();
        restore_error_handler();

        $this->assertSame('77', ini_set('default_socket_timeout', $usualTimeout));
        $this->assertSame($handler, $presentHandler);
    }

    private function failToRelease(Lock $lock): void
    {
        $this->server->config('SET', 'min-replicas-to-write', '1');
        $this->warningsOf(fn () => $this->assertThrows(ServerError::class, 'NOREPLICAS', $lock->release(...)));
        $this->server->config('SET', 'min-replicas-to-write', '0');
    }
}
