<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Support\Facades\Facade;

final class LaravelApp
{
    /**
     * An application with the README's store, and with the providers that Composer would discover.
     *
     * @param array<string, mixed> $redis The entry `redis` of config/database.php.
     * @param array<string, mixed> $store Further options of the store.
     */
    public static function boot(array $redis, array $store = []): Application
    {
        preg_match("/```php\n'redis' => (.*?),\n```/s", file_get_contents(__DIR__ . '/../README.md'), $example);
        $package = json_decode(file_get_contents(__DIR__ . '/../composer.json'));

        $stores = [
            'redis' => $store + eval("return $example[1];"),
            'old' => ['driver' => 'redis', 'connection' => 'default'],
        ];
        $queue = ['driver' => 'redis', 'connection' => 'default', 'queue' => 'jobs'];

        $app = new Application(sys_get_temp_dir());
        $app->instance('env', 'production');
        $app->instance('config', new Repository([
            'database' => ['redis' => $redis],
            'cache' => ['default' => 'redis', 'prefix' => 'cache', 'stores' => $stores],
            'queue' => ['default' => 'redis', 'connections' => ['redis' => $queue]],
        ]));

        Facade::clearResolvedInstances();
        Facade::setFacadeApplication($app);

        array_map($app->register(...), [
            ...$package->extra->laravel->providers,
            \Illuminate\Redis\RedisServiceProvider::class,
            \Illuminate\Cache\CacheServiceProvider::class,
            \Illuminate\Bus\BusServiceProvider::class,
            \Illuminate\Queue\QueueServiceProvider::class,
        ]);
        $app->boot();

        return $app;
    }
}
