<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal A key. Its prefix never changes once it is known, so a lock is released where it was taken. */
final class Key
{
    /** @param ?string $prefix With null, the first command sets it to that of the client. */
    public function __construct(public readonly string $name, public ?string $prefix)
    {
    }
}
