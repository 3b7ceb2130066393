<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Redislock\Sentinel;

/** Clients with their library's defaults. */
final class Clients
{
    /**
     * @param list<int|string> $ports Of the server, the Sentinels or some members of the cluster.
     * @param ?string $sentinel The name of the primary.
     */
    public static function connect(
        string $library,
        array $ports,
        ?string $sentinel = null,
        bool $cluster = false,
    ): object {
        $addresses = array_map(fn (int|string $port): string => "127.0.0.1:$port", $ports);

        if ($library === 'predis') {
            $urls = array_map(fn (string $address): string => "tcp://$address", $addresses);

            return match (true) {
                $cluster => new \Predis\Client($urls, ['cluster' => 'redis']),
                $sentinel !== null => new \Predis\Client($urls, ['replication' => 'sentinel', 'service' => $sentinel]),
                default => new \Predis\Client($urls[0]),
            };
        }

        if ($cluster) {
            return new \RedisCluster(null, $addresses);
        }

        $address = $sentinel === null ? ['127.0.0.1', (int) $ports[0]] : Sentinel::primary($sentinel, $addresses);
        $redis = new \Redis();
        $redis->connect(...$address);

        return $redis;
    }
}
