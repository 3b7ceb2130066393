<?php

declare(strict_types=1);

namespace Redislock\Laravel;

use Illuminate\Contracts\Cache\LockTimeoutException;
use Redislock\Holder;
use Redislock\Internal\Terms;
use Redislock\Lock;
use Redislock\Locks;
use Redislock\ServerError;

/**
 * What `Cache::lock()` returns.
 *
 * In Laravel, two requests with one owner exclude each other, whereas the server takes them for one holder. So each
 * request has an owner of its own in the server, and Laravel's owner is its label.
 */
class CacheLock extends \Illuminate\Cache\Lock
{
    private readonly Locks $locks;
    private ?Lock $lock = null;
    /** Whether other processes may know the owner, and so may release the lock. */
    private bool $isOwnerKnown;

    /** @internal */
    public function __construct(
        private readonly CacheStore $store,
        private readonly string $plainName,
        float $seconds,
        mixed $owner,
        private readonly bool $session,
    ) {
        parent::__construct($store->getPrefix() . $plainName, $seconds, $owner);

        $this->locks = $store->locks();
        $this->isOwnerKnown = $owner !== null;
    }

    public function acquire(): bool
    {
        return $this->take(0);
    }

    /** Waits in the server's queue. */
    public function block(mixed $seconds, mixed $callback = null): mixed
    {
        if (!$this->take(max(0, (float) $seconds))) {
            throw new LockTimeoutException();
        }

        if (!is_callable($callback)) {
            return true;
        }

        try {
            return $callback();
        } finally {
            $this->release();
        }
    }

    /** Lets the lease end so many seconds from now. Returns false if the lock is lost. */
    public function refresh(mixed $seconds = null): bool
    {
        $ttl = $this->ttl((float) ($seconds ?? $this->seconds));

        return $this->lock?->renew($ttl) || $this->restore()?->renew($ttl);
    }

    public function release(): bool
    {
        // Another process may have extended the lease beyond the end that we know.
        if ($this->lock?->timeLeft() === 0.0) {
            $this->restore();
        }

        if ($this->lock?->release() || $this->restore()?->release()) {
            return true;
        }

        return $this->isOwnerKnown && $this->oldLock()?->release();
    }

    public function forceRelease(): void
    {
        // That hands the lock to the next waiter, who must keep it.
        if ($this->lock?->release()) {
            return;
        }

        $oldLock = $this->oldLock();
        if ($oldLock === null) {
            $this->locks->forceRelease($this->name);
        } else {
            $oldLock->forceRelease();
        }
    }

    /** After this call, the lease can't be refreshed in a quarantine. */
    public function owner(): mixed
    {
        $this->isOwnerKnown = true;
        $this->lock?->handOver();

        return $this->owner;
    }

    /** The fencing token of a lock that this object has taken or refreshed. */
    public function fence(): ?int
    {
        return $this->lock?->fence();
    }

    public function getConnectionName(): ?string
    {
        return $this->store->lockConnection()->getName();
    }

    public function isLocked(): bool
    {
        return $this->holder() !== null;
    }

    public function isOwnedBy(mixed $owner): bool
    {
        return $this->getCurrentOwner() === ($owner === null ? null : self::labelOf($owner));
    }

    public function isOwnedByCurrentProcess(): bool
    {
        return $this->isOwnedBy($this->owner);
    }

    protected function getCurrentOwner(): ?string
    {
        $holder = $this->holder();

        return $holder?->label ?? $holder?->owner;
    }

    private function take(float $wait): bool
    {
        $label = self::labelOf($this->owner);
        $lock = $this->locks->lock($this->name, $this->ttl($this->seconds), $label, session: $this->session);

        if (!$lock->acquire($wait)) {
            return false;
        }

        if ($this->isOwnerKnown) {
            $lock->handOver();
        }
        $this->lock = $lock;

        return true;
    }

    /** Finds a lease that another object has taken for our owner. */
    private function restore(): ?Lock
    {
        $holder = $this->isOwnerKnown ? $this->holder() : null;
        $lock = $this->locks->lock($this->name);

        if ($holder?->label !== self::labelOf($this->owner) || !$lock->takeOver($holder->owner, renew: false)) {
            return null;
        }

        $this->lock = $lock;

        return $lock;
    }

    /** During a migration, a new worker must release what an old application took, such as a unique job's lock. */
    private function oldLock(): ?\Illuminate\Cache\Lock
    {
        return $this->holder()?->owner === '' ? $this->store->oldLock($this->plainName, $this->owner) : null;
    }

    /** The owner is empty for a lock of Laravel's own driver. */
    private function holder(): ?Holder
    {
        try {
            return $this->locks->holders($this->name)[0] ?? null;
        } catch (ServerError $error) {
            return $error->is('WRONGTYPE') ? new Holder(owner: '', fence: 0, age: 0, timeLeft: INF) : throw $error;
        }
    }

    /** For Laravel, 0 seconds mean no expiry. */
    private function ttl(float $seconds): float
    {
        return $seconds > 0 ? $seconds : $this->store->defaultTtl;
    }

    private static function labelOf(mixed $owner): string
    {
        $text = (string) $owner;

        return $text !== '' && Terms::isLabel($text) ? $text : hash('sha256', $text);
    }
}
