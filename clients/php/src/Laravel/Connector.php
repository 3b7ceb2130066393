<?php

declare(strict_types=1);

namespace Redislock\Laravel;

use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;
use Redislock\Internal\Link;

/** @internal Makes clients for one of Laravel's Redis connections, and watches the prefix of the application's own. */
final class Connector
{
    private static bool $hasWarned = false;

    private ?string $configuredPrefix = null;

    public function __construct(
        private readonly RedisManager $redis,
        private readonly string $name,
        private readonly bool $followsPrefix,
    ) {
    }

    /** Makes a new client. The application's own may be in a transaction, or be closed under a session. */
    public function connect(): object
    {
        $client = $this->redis->resolve($this->name)->client();

        $this->configuredPrefix = Link::prefixOf($client);
        $this->warnOfIgnoredPrefix();

        return $client;
    }

    /** The prefix for a new lock, or null for the configured one. */
    public function currentPrefix(): ?string
    {
        if (!$this->followsPrefix) {
            $this->warnOfIgnoredPrefix();

            return null;
        }

        // Under Octane, each request may have a manager of its own.
        $app = Container::getInstance();

        return $this->prefixIn($app->bound('redis') ? $app->make('redis') : $this->redis);
    }

    private function warnOfIgnoredPrefix(): void
    {
        if ($this->followsPrefix || self::$hasWarned || $this->configuredPrefix === null) {
            return;
        }

        $prefix = $this->prefixIn($this->redis);
        if ($prefix !== null && $prefix !== $this->configuredPrefix) {
            self::$hasWarned = true;
            error_log("redislock: locks ignore the prefix that was set on the open connection '$this->name': "
                . "give the cache store the option 'follow_prefix' => true");
        }
    }

    /** Returns null if the application has not opened the connection. */
    private function prefixIn(RedisManager $redis): ?string
    {
        $connection = $redis->connections()[$this->name] ?? null;

        try {
            return $connection === null ? null : Link::prefixOf($connection->client());
        } catch (\RedisException) {
            // A client that has failed to connect has no options.
            return null;
        }
    }
}
