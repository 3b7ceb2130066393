<?php

declare(strict_types=1);

namespace Redislock\Internal;

use Redislock\ServerError;

/** @internal A token, and until when its lease may be relied on. */
final class Grant
{
    public int $fence = 0;
    public int $deadline = 0;
    /** The length of the lease that was asked for. */
    public int $ttl = 0;

    /** We don't know when the server began the lease, so it counts from before the command was sent. */
    public function __construct(mixed $token, int $sentAt, int $ttl)
    {
        $this->fence = is_int($token) && $token > 0 ? $token : throw ServerError::unexpected($token);
        $this->deadline = $sentAt + Clock::validity($ttl);
        $this->ttl = $ttl;
    }

    /**
     * For a reply that gives the time left of a lease. A replica's copy has drifted since the lease began, so the
     * drift allowance is that of the whole `$ttl`.
     */
    public static function withTimeLeft(mixed $token, int $sentAt, int $timeLeft, int $ttl): self
    {
        $spent = max(0, $ttl - $timeLeft);

        $grant = new self($token, $sentAt - $spent, $timeLeft + $spent);
        $grant->ttl = $ttl;

        return $grant;
    }
}
