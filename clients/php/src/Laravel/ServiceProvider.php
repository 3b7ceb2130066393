<?php

declare(strict_types=1);

namespace Redislock\Laravel;

use Illuminate\Cache\CacheManager;
use Illuminate\Cache\Repository;
use Illuminate\Console\Scheduling;
use Illuminate\Contracts\Container\Container;
use Redislock\Outcome;

/** Adds the cache driver `redislock`. Its outcomes are events, such as `redislock.granted`. */
class ServiceProvider extends \Illuminate\Support\ServiceProvider
{
    public function register(): void
    {
        $driver = function (Container $app, array $config): Repository {
            $config['prefix'] ??= $app['config']['cache.prefix'];
            $config['serializable_classes'] = $app['config']['cache.serializable_classes'];

            $onEvent = function (Outcome $outcome, mixed ...$details) use ($app): void {
                $app['events']->dispatch("redislock.$outcome->value", $details);
            };

            return $app['cache']->repository(new CacheStore($app['redis'], $config, $onEvent), $config);
        };

        $this->callAfterResolving('cache', fn (CacheManager $cache) => $cache->extend('redislock', $driver));
        $this->app->bindIf(Scheduling\SchedulingMutex::class, SchedulingMutex::class);
    }
}
