<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal In this namespace, all times are milliseconds, as in the commands. */
final class Clock
{
    /** It stands for INF, and can be added to the clock. */
    public const CENTURY = 100 * 365 * 86_400_000;

    public static function now(): int
    {
        return (int) (hrtime(true) / 1e6);
    }

    /** The part of a lease that its holder may rely on. The rest is for clocks that run at different speeds. */
    public static function validity(int $ttl): int
    {
        return $ttl - self::driftAllowance($ttl);
    }

    public static function driftAllowance(int $ttl): int
    {
        return (int) ($ttl / 100) + 2;
    }

    public static function milliseconds(string $name, float $seconds): int
    {
        if (is_nan($seconds) || $seconds < 0) {
            throw new \InvalidArgumentException(sprintf('%s is %g, but must be 0 seconds or more', $name, $seconds));
        }

        return (int) min(ceil($seconds * 1000), self::CENTURY);
    }

    public static function ttl(float $seconds): int
    {
        if (!is_finite($seconds) || $seconds <= 0) {
            throw new \InvalidArgumentException(sprintf('ttl is %g, but must be finite and above 0', $seconds));
        }

        return (int) min(ceil($seconds * 1000), self::CENTURY);
    }
}
