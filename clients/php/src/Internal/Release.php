<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal A release that has not reached the server yet. */
final class Release
{
    /**
     * @param int $until When the lease has expired anyway.
     * @param ?\Closure(bool): void $onEnd Learns whether the server has released the lease.
     * @param bool $mayHaveRun Whether an earlier attempt got no reply.
     */
    public function __construct(
        public readonly Key $key,
        public readonly string $owner,
        public readonly int $until,
        public readonly ?\Closure $onEnd = null,
        public readonly bool $mayHaveRun = false,
    ) {
    }
}
