<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal A `Redis` or a `RedisCluster`. */
final class PhpRedisLink extends Link
{
    private string $prefix = '';

    public function prefixed(string $key): string
    {
        return $this->prefix . $key;
    }

    public function readTimeout(): ?int
    {
        $seconds = $this->client->getOption(\Redis::OPT_READ_TIMEOUT);

        return $seconds > 0 ? (int) ceil($seconds * 1000) : null;
    }

    protected function prepare(): void
    {
        // A SELECT that fails only returns false, and leaves the client in another database.
        $this->throwLastError();

        $this->prefix = (string) $this->client->getOption(\Redis::OPT_PREFIX);
        $this->client->setOption(\Redis::OPT_REPLY_LITERAL, true);
        // It must not connect again unnoticed: that ends sessions, and the primary may have changed.
        $this->client->setOption(\Redis::OPT_MAX_RETRIES, 0);
    }

    protected function execute(string $key, array $words, int $timeout): mixed
    {
        $this->client->setOption(\Redis::OPT_READ_TIMEOUT, $timeout / 1000);

        try {
            $reply = $this->client instanceof \RedisCluster
                ? $this->client->rawCommand($key, ...$words)
                : $this->client->rawCommand(...$words);
            $this->throwLastError();
        } finally {
            $this->client->clearLastError();
        }

        return $reply === false ? null : $reply;
    }

    protected function disconnect(): void
    {
        $this->client->close();
    }

    /** phpredis throws only some error replies. For the others it returns false, as it does for Null. */
    private function throwLastError(): void
    {
        $message = $this->client->getLastError();

        if ($message !== null) {
            throw self::errorOf($message);
        }
    }
}
