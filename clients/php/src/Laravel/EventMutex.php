<?php

declare(strict_types=1);

namespace Redislock\Laravel;

use Illuminate\Console\Scheduling\CacheEventMutex;
use Illuminate\Console\Scheduling\Event;

/** For `withoutOverlapping`. Laravel checks this mutex by taking it, so a task that starts just then is skipped. */
class EventMutex extends CacheEventMutex
{
    public function exists(Event $event): bool
    {
        $store = $this->cache->store($this->store)->getStore();

        // In older versions of Laravel, the mutex is a cache entry.
        return $store instanceof CacheStore && method_exists($this, 'shouldUseLocks')
            ? $store->lock($event->mutexName())->isLocked()
            : parent::exists($event);
    }
}
