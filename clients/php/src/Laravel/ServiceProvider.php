<?php

declare(strict_types=1);

namespace Redislock\Laravel;

use Illuminate\Cache\CacheManager;
use Illuminate\Cache\Repository;
use Illuminate\Console\Scheduling;
use Illuminate\Container\Container;
use Redislock\Outcome;

/** Adds the cache driver `redislock`. Its outcomes are events, such as `redislock.granted`. */
class ServiceProvider extends \Illuminate\Support\ServiceProvider
{
    public function register(): void
    {
        $driver = function (Container $app, array $config): Repository {
            $config['prefix'] ??= $app['config']['cache.prefix'];
            $config['serializable_classes'] = $app['config']['cache.serializable_classes'];

            // Under Octane, the store outlives the container of the request that made it.
            $onEvent = static function (Outcome $outcome, mixed ...$details): void {
                Container::getInstance()->make('events')->dispatch("redislock.$outcome->value", $details);
            };
            $store = new CacheStore($app['redis'], $config, ($config['events'] ?? true) ? $onEvent : null);

            return $app['cache']->repository($store, $config);
        };

        $this->callAfterResolving('cache', fn (CacheManager $cache) => $cache->extend('redislock', $driver));
        $this->app->bindIf(Scheduling\EventMutex::class, EventMutex::class);
        $this->app->bindIf(Scheduling\SchedulingMutex::class, SchedulingMutex::class);
    }
}
