<?php

declare(strict_types=1);

namespace Redislock;

/** Thrown for an error reply, or a reply that makes no sense. It never means that somebody else has the lock. */
class ServerError extends \RuntimeException
{
    private const TRANSIENT = [
        'ASK', 'BUSY', 'CLUSTERDOWN', 'LOADING', 'MASTERDOWN', 'MISCONF', 'MOVED', 'NOMAILBOX', 'NOREPLICAS', 'OOM',
        'QUARANTINE', 'QUEUEFULL', 'READONLY', 'REPLACED', 'TRYAGAIN', 'UNBLOCKED',
    ];

    /** @internal */
    public static function unexpected(mixed $reply): self
    {
        return new self('Unexpected reply: ' . substr(var_export($reply, true), 0, 100));
    }

    /** @internal The same reply, with a hint at its cause or its cure. */
    public function withAdvice(string $advice): self
    {
        return new self("{$this->getMessage()} ($advice)", previous: $this->getPrevious());
    }

    /** Returns whether the same call may succeed later. */
    public function isTransient(): bool
    {
        return $this->is(...self::TRANSIENT);
    }

    /** Returns whether the message begins with one of these codes, such as `QUARANTINE` or `ERR unknown option`. */
    public function is(string ...$codes): bool
    {
        foreach ($codes as $code) {
            if (str_starts_with($this->getMessage() . ' ', "$code ")) {
                return true;
            }
        }

        return false;
    }
}
