<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Illuminate\Support\Facades\Cache;

/** For tests in a Laravel application, whose keys have the prefix `app:`. */
abstract class LaravelTestCase extends ServerTestCase
{
    /** The key of a cache lock, as the server knows it. */
    protected function keyOf(string $name): string
    {
        return 'app:' . Cache::getPrefix() . $name;
    }

    /** As tenancy packages do. */
    protected function setPrefix(string $prefix): void
    {
        $client = app('redis')->connection()->client();

        $client instanceof \Redis
            ? $client->setOption(\Redis::OPT_PREFIX, $prefix)
            : $client->getOptions()->prefix->setPrefix($prefix);
    }

    /**
     * @param array<string, mixed> $store
     * @param array<string, mixed> $connection
     */
    protected function boot(array $store = [], array $connection = []): void
    {
        $connection += ['host' => '127.0.0.1', 'port' => getenv('PORT')];

        LaravelApp::boot([
            'client' => getenv('LIBRARY'),
            'options' => ['prefix' => 'app:'],
            'default' => $connection,
            'cache' => ['database' => 1] + $connection,
        ], $store);
    }
}
