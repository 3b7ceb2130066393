<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\ConnectionError;
use Redislock\Holder;
use Redislock\Internal\Clock;
use Redislock\Lock;
use Redislock\LockLost;
use Redislock\LockNotGranted;
use Redislock\Locks;
use Redislock\Outcome;
use Redislock\ServerError;

/** What the shared suite in tests/clients does not cover. */
final class LockTest extends ServerTestCase
{
    /** In microseconds. On the server, a lease of 2 seconds can last a millisecond longer. */
    private const SHORT_LEASE_OVER = 2_010_000;

    public function testRunNestsAndReleasesHoweverTheWorkEnds(): void
    {
        $lock = $this->locks->lock('k');

        $lock->run(function () use ($lock): void {
            $this->assertSame($lock->fence(), $lock->run(fn (Lock $inner) => $inner->fence()));
            $this->assertThrows(LockNotGranted::class, "'k'", fn () => (clone $lock)->run(fn () => 1, wait: 0.01));
        });

        $this->assertThrows(\Error::class, 'mine', fn () => $lock->run(fn () => throw new \Error('mine')));
        $this->assertThrows(LockLost::class, "'k'", fn () => $lock->run(fn () => $this->locks->forceRelease('k')));
        $this->assertTrue($lock->run(fn () => $lock->release()));
        $this->assertSame(0, $this->server->dbSize());
    }

    public function testALeaseOfUpToTenMinutesNeedsOneCommand(): void
    {
        foreach ([[30, 0], [31, 0], [600, 0], [600, 10]] as [$ttl, $wait]) {
            $lock = $this->locks->lock("k:$ttl:$wait", $ttl);

            $this->assertSame(['reenter' => 1], $this->commandsOf(fn () => $lock->acquire($wait)));
            $this->assertGreaterThan($ttl / 2, $lock->timeLeft());
            $this->assertGreaterThan($ttl / 2, $this->server->ttl("k:$ttl:$wait"));
        }
    }

    public function testAReentryDoesNotHideALoss(): void
    {
        $lock = $this->locks->lock('k');
        $lock->acquire();
        $this->server->del('k');

        $this->assertThrows(LockLost::class, "'k'", $lock->acquire(...));
        $this->assertTrue($lock->acquire());
    }

    public function testTheDatabaseOutlastsErrorsAndLostConnections(): void
    {
        $locks = new Locks(function (): object {
            $client = self::connect();
            $client->select(1);

            return $client;
        }, retryFor: 0);
        $this->assertTrue($locks->lock('k', 600)->acquire());

        $this->server->config('SET', 'min-replicas-to-write', '1');
        $this->assertThrows(ServerError::class, 'NOREPLICAS', fn () => $locks->lock('k')->acquire(0));
        $this->server->config('SET', 'min-replicas-to-write', '0');
        $this->assertFalse($locks->lock('k')->acquire(0));

        $this->killConnections();
        $this->assertFalse($locks->lock('k')->acquire(0));
    }

    public function testAClientThatMayBeInAnotherDatabaseIsRefused(): void
    {
        $client = self::connect();
        $client->select(1);
        $locks = new Locks(fn (): object => $client);
        $this->assertTrue($locks->lock('k')->acquire());

        $this->killConnections();
        $this->assertThrows(\LogicException::class, 'a new client', fn () => $locks->lock('k')->acquire());

        $locks = new Locks(function (): object {
            $client = self::connect();
            $client->select(99);

            return $client;
        });
        $this->assertThrows(ServerError::class, 'out of range', fn () => $locks->lock('k')->acquire());
    }

    public function testALateReplyAnswersNoOtherRequest(): void
    {
        $this->locks->lock('taken', 600)->acquire();
        $impatient = new Locks(self::connect(...), retryFor: 0.2);

        $this->server->rawCommand('CLIENT', 'PAUSE', 60_000, 'WRITE');
        $this->assertThrows(ConnectionError::class, '', fn () => $impatient->lock('free')->acquire(0));
        $this->server->rawCommand('CLIENT', 'UNPAUSE');

        $this->assertFalse($impatient->lock('taken')->acquire(1));
        $this->assertSame([], $this->locks->holders('free'));
    }

    public function testAnUnansweredRenewalLimitsLongerOnes(): void
    {
        $lock = $this->locks->lock('k');
        $this->assertTrue($lock->acquire() && $lock->renew(600));
        $this->assertGreaterThan(60, $lock->timeLeft());

        $this->killConnections();
        $this->assertTrue($lock->renew(60) && $lock->renew(600));
        $this->assertLessThan(60, $lock->timeLeft());
    }

    public function testEachRequestAndEachGrantHasOneOutcome(): void
    {
        $outcomes = [];
        $lock = (new Locks(self::connect(...), onEvent: function (Outcome $outcome) use (&$outcomes): void {
            $outcomes[] = $outcome->value;
        }))->lock('k', 2);

        $lock->run(fn () => (clone $lock)->acquire(0));

        $lock->acquire();
        usleep(self::SHORT_LEASE_OVER);
        $this->assertFalse($lock->release());

        $lock->acquire();
        $this->server->set('k', 'text');
        $this->assertFalse($lock->renew() || $lock->release());
        $this->assertThrows(ServerError::class, 'WRONGTYPE', $lock->acquire(...));

        $this->assertSame('granted refused released granted expired granted lost failed', implode(' ', $outcomes));
    }

    public function testAFailedReleaseIsReportedWhenItsResultIsKnown(): void
    {
        $outcomes = new \ArrayObject();
        $locks = new Locks(self::connect(...), 0, fn (Outcome $outcome) => $outcomes->append($outcome->value));
        $meanwhile = [
            'released' => fn () => null,
            'lost' => fn () => $this->server->del('k'),
            'expired' => fn () => usleep(self::SHORT_LEASE_OVER),
        ];

        foreach ($meanwhile as $expected => $step) {
            $lock = $locks->lock('k', $expected === 'expired' ? 2 : 600);
            $this->assertTrue($lock->acquire());
            $outcomes->exchangeArray([]);

            $this->server->config('SET', 'min-replicas-to-write', '1');
            $this->warningsOf(fn () => $this->assertThrows(ServerError::class, 'NOREPLICAS', $lock->release(...)));
            $this->server->config('SET', 'min-replicas-to-write', '0');

            $step();
            $this->assertSame([], $locks->holders('k'));
            $this->assertSame([$expected], $outcomes->getArrayCopy());
        }
    }

    public function testSessionsInTurnUseOneConnection(): void
    {
        $before = $this->server->info()['total_connections_received'];

        foreach ([true, false, true] as $session) {
            $lock = $this->locks->lock('k', shared: true, session: $session);
            $this->assertTrue($lock->run(fn () => $lock->renew() && $lock->upgrade()));
        }

        $this->assertSame($before + 1, $this->server->info()['total_connections_received']);
    }

    public function testOwnersDifferAlthoughTheProgramSeedsItsRandomNumbers(): void
    {
        $owners = [];

        foreach (['first', 'second'] as $key) {
            mt_srand(42);
            $lock = $this->locks->lock($key, 600);
            $this->assertTrue($lock->acquire());
            $owners[] = $lock->handOver();
        }
        mt_srand();

        // Owners from a counter or a clock would differ only in a few characters.
        $this->assertGreaterThan(12, levenshtein($owners[0], $owners[1]));
    }

    public function testALeaseIsTakenOver(): void
    {
        $first = $this->locks->lock('k');
        $second = $this->locks->lock('k', 600);
        $first->acquire();

        $this->assertFalse($second->takeOver('somebody else'));
        $this->assertTrue($second->takeOver($first->handOver()));
        $this->assertSame($first->fence(), $second->fence());
        $this->assertGreaterThan(30, $this->server->ttl('k'));
        $this->assertTrue($second->release());
    }

    public function testALeaseThatIsTakenOverHasTheDriftAllowanceOfItsWholeTtl(): void
    {
        // The server does not show the ttl. A lease with this age and time left may have had one of 2,600 seconds.
        $lock = $this->locks->lock('k');
        $this->server->rawCommand('LOCK.ACQUIRE', 'k', 'owner', 600_000);
        $holder = new Holder('owner', fence: 1, age: 2000, timeLeft: 600);

        $this->assertTrue($lock->adoptHolder($holder, Clock::now()));
        $this->assertLessThanOrEqual(600 - 26, $lock->timeLeft());
    }

    public function testALeaseThatIsTakenOverIsRenewedIfTheDriftAllowanceLeavesNoTime(): void
    {
        $lock = $this->locks->lock('k');
        $this->server->rawCommand('LOCK.ACQUIRE', 'k', 'owner', 600_000);
        $holder = new Holder('owner', fence: 1, age: 86_400, timeLeft: 300);

        $commands = $this->commandsOf(fn () => $this->assertTrue($lock->adoptHolder($holder, Clock::now())));

        $this->assertSame(['renew' => 1], $commands);
        $this->assertGreaterThan(200, $lock->timeLeft());
        $this->assertGreaterThan(300, $this->server->ttl('k'), 'the renewal has undone an extension');
    }

    public function testASessionMustNotOutlastTheIdleTimeoutOrItsConnection(): void
    {
        $this->server->config('SET', 'timeout', '60');
        $tooLong = $this->locks->lock('k', 60, session: true);
        $this->assertThrows(\InvalidArgumentException::class, 'timeout 60', $tooLong->acquire(...));

        $lock = $this->locks->lock('k', 59, session: true);
        $this->assertTrue($lock->acquire(0));
        $this->assertThrows(\InvalidArgumentException::class, 'timeout 60', fn () => $lock->renew(60));
        $this->assertTrue($lock->isHeld());

        $this->killConnections();
        $this->assertFalse($lock->isHeld());
    }

    public function testWrongArgumentsAreNamedAndTakeNothing(): void
    {
        $persistent = fn (): object => new \Predis\Client(['port' => getenv('PORT'), 'persistent' => true]);
        $calls = [
            'ttl is 0' => fn () => $this->locks->lock('k', 0),
            'must be finite' => fn () => $this->locks->lock('k', INF),
            'UTF-8' => fn () => $this->locks->lock('k', label: "\xff"),
            'limit is 0' => fn () => $this->locks->lock('k', limit: 0),
            'wait is -1' => fn () => $this->locks->lock('k')->acquire(-1),
            'retryFor is NaN' => fn () => new Locks(self::connect(...), NAN),
            'not bool' => fn () => (new Locks(fn () => true))->holders('k'),
            'persistent' => fn () => (new Locks($persistent))->holders('k'),
        ];

        foreach ($calls as $words => $call) {
            $this->assertThrows(\InvalidArgumentException::class, $words, $call);
        }
        $this->assertSame(0, $this->server->dbSize());
    }

    public function testTheTypesCanBeStubbed(): void
    {
        $this->assertFalse($this->createStub(Locks::class)->lock('k')->acquire());
    }

    public function testAReentryThatFindsTheLockLostReleasesIt(): void
    {
        $locks = new Locks(self::connect(...), retryFor: 0.3);
        $lock = $locks->lock('k', 600, session: true);
        $this->assertTrue($lock->acquire());

        // After this error the client gives its connection up, and with it the session.
        $this->server->config('SET', 'min-replicas-to-write', '1');
        $this->assertFalse($lock->renew());
        $this->server->config('SET', 'min-replicas-to-write', '0');

        $this->assertThrows(LockLost::class, 'lost', $lock->acquire(...));
        $this->assertSame(0, $this->server->exists('k'));
    }
}
