<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal A release that the server has not answered yet. */
final class Release
{
    /** Whether an attempt got no reply, and so may have ended the lease. */
    public bool $mayHaveRun = false;

    /**
     * @param int $until When the lease has expired anyway.
     * @param ?\Closure(bool): void $onEnd Learns whether the server has released the lease.
     */
    public function __construct(
        public readonly Key $key,
        public readonly string $owner,
        public int $until,
        public readonly ?\Closure $onEnd = null,
    ) {
    }
}
