<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Illuminate\Console\Scheduling\CacheEventMutex;
use Illuminate\Console\Scheduling\EventMutex;
use Illuminate\Console\Scheduling\Schedule;
use Illuminate\Console\Scheduling\SchedulingMutex;
use Illuminate\Support\Facades\Cache;
use Redislock\Laravel\ServiceProvider;
use Redislock\ServerError;

/** The mutexes behind `onOneServer` and `withoutOverlapping`. */
final class LaravelSchedulerTest extends LaravelTestCase
{
    public function testEachMinuteOfATaskIsTakenOnceWithAnyStore(): void
    {
        $this->boot();
        $time = new \DateTimeImmutable('12:00');

        foreach (['redis', 'old'] as $store) {
            $task = (new Schedule())->call(fn () => null)->name("report in $store");
            $mutex = app(SchedulingMutex::class)->useStore($store);
            $this->assertFalse($mutex->exists($task, $time));

            $this->assertTrue($mutex->create($task, $time));

            $this->assertTrue($mutex->exists($task, $time));
            $this->assertFalse($mutex->create($task, $time));
            $this->assertTrue($mutex->create($task, $time->modify('+1 minute')));

            $key = $this->keyOf($task->mutexName() . '1200');
            $this->assertEqualsWithDelta(3600, $this->server->ttl($key), 100);
            $this->assertSame($store === 'old', $this->server->type($key) === \Redis::REDIS_STRING);
        }
    }

    public function testARunningTaskIsFoundInTheSchedulersOwnStore(): void
    {
        $this->boot();
        config(['cache.stores.memory' => ['driver' => 'array']]);
        $task = (new Schedule())->useCache('memory')->call(fn () => null)->name('report')->withoutOverlapping();
        $this->assertFalse($task->mutex->exists($task));

        $this->assertTrue($task->mutex->create($task));

        $this->assertTrue($task->mutex->exists($task));
        $this->assertFalse(Cache::lock($task->mutexName())->isLocked());
    }

    public function testTheTasksOfARunShareOneLimitForTheirWaits(): void
    {
        $this->boot();

        // The server crashes again during the first task's wait. Each quarantine alone would end within a minute.
        $replies = ['QUARANTINE 600', 'QUARANTINE 59500', 'QUARANTINE 59501'];
        $request = function () use (&$replies): bool {
            return $replies === [] ? true : throw new ServerError(array_shift($replies));
        };

        foreach (['QUARANTINE 59500', 'QUARANTINE 59501'] as $expected) {
            try {
                Cache::getStore()->afterQuarantine($request);
                $this->fail('the task has waited beyond the limit');
            } catch (ServerError $error) {
                $this->assertSame($expected, $error->getMessage());
            }
        }

        $this->assertTrue(Cache::getStore()->locks()->sharedConnection()->retriesInQuarantine);
    }

    public function testTheApplicationsOwnMutexStays(): void
    {
        $this->boot();
        app()->bind(EventMutex::class, CacheEventMutex::class);

        app()->register(ServiceProvider::class, force: true);

        $this->assertSame(CacheEventMutex::class, app(EventMutex::class)::class);
    }
}
