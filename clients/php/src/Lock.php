<?php

declare(strict_types=1);

namespace Redislock;

use Redislock\Internal\Acquisition;
use Redislock\Internal\Call;
use Redislock\Internal\Clock;
use Redislock\Internal\Connection;
use Redislock\Internal\HidesPasswords;
use Redislock\Internal\Lease;
use Redislock\Internal\Mailbox;
use Redislock\Internal\Terms;

/**
 * A distributed lock. It is reentrant for calls on the same object, but two objects for one key exclude each other,
 * even within a process. All times are seconds.
 *
 * Each method that asks the server may throw a {@see ServerError}.
 */
class Lock
{
    use HidesPasswords;

    private ?Lease $lease = null;
    /** Nested holds are counted here, where no failover can lose one. */
    private int $holds = 0;
    private bool $limitsOutages = false;

    /** @internal Call {@see Locks::lock()}. */
    public function __construct(
        private readonly Connection $connection,
        private readonly Mailbox $mailbox,
        private readonly Terms $terms,
        private readonly ?\Closure $onEvent,
    ) {
    }

    /** Makes the copy a separate lock that is not held. */
    public function __clone()
    {
        $this->lease = null;
    }

    /**
     * Takes the lock. If this object holds it already, it adds a hold, and renews the lease to at least its ttl.
     * In an outage, such a nested call retries as renew() does, or for `$wait` if that is longer.
     *
     * If the server stalls until the script has ended, it may still grant the request. The key is then blocked for the
     * ttl, or for 30 seconds if the ttl exceeds 10 minutes.
     *
     * @param float $wait How long to wait in the server's queue: 0 tries once, and INF has no limit.
     * @return bool False if somebody else has the lock.
     * @throws LockLost If the earlier holds are lost. The next call asks for a new lease.
     */
    public function acquire(float $wait = 10): bool
    {
        $timeout = $wait === 0.0 ? 0 : Clock::milliseconds('wait', $wait);

        if ($this->lease() !== null) {
            $this->reenter($timeout);

            return true;
        }

        $call = $this->limitsOutages && $wait > 0 ? Call::Blocking : Call::Request;
        $acquisition = new Acquisition($this->connection, $this->mailbox, $this->terms, $this->onEvent);

        try {
            $this->holds = 1;
            $this->lease = $acquisition->run($call, $timeout);

            return $this->lease !== null;
        } catch (\Throwable $error) {
            // This may come from a signal handler, at any moment.
            $this->lease = null;
            $acquisition->withdraw($error);

            throw $error;
        }
    }

    /**
     * Calls a function under the lock, and releases it however the function ends.
     *
     * @template Result
     * @param callable(self): Result $work It must call renew() if it can outlast the lease.
     * @return Result
     * @throws LockNotGranted
     * @throws LockLost If the lease ended before the function did.
     */
    public function run(callable $work, float $wait = 10): mixed
    {
        if (!$this->acquire($wait)) {
            throw new LockNotGranted("Somebody else has the lock '{$this->terms->key->name}'");
        }
        $lease = $this->lease;

        try {
            $result = $work($this);
        } finally {
            $wasHeld = $this->releaseAfterWork($lease);
        }

        return $wasHeld ? $result : throw $this->loss();
    }

    /**
     * Renews the lease, so that it ends `$ttl` from now. Call this after each third of the ttl.
     *
     * An earlier renewal that got no reply may still reach the server, and shorten the lease. So if a renewal for 10
     * seconds has timed out, timeLeft() is at most 10 after each later one.
     *
     * @param ?float $ttl The default is the ttl of the lock.
     * @return bool False if the lock is lost: stop the work.
     */
    public function renew(?float $ttl = null): bool
    {
        $length = $ttl === null ? $this->terms->ttl : Clock::ttl($ttl);

        return $this->lease()?->renew($length) ?? false;
    }

    /**
     * Releases one hold. After a transient error, the release is sent again with the next call and at shutdown.
     *
     * @return bool False if the lock was lost, or not held.
     */
    public function release(): bool
    {
        $lease = $this->lease();
        if ($lease === null) {
            return false;
        }

        $this->holds--;
        if ($this->holds > 0) {
            return $lease->left() > 0;
        }

        $this->lease = null;

        return $lease->release();
    }

    /**
     * Returns whether the lease is still valid. By default it sends no command, so it does not notice a deleted lock.
     *
     * @param bool $askServer Also asks the server. A lock with a session always does.
     */
    public function isHeld(bool $askServer = false): bool
    {
        if ($askServer || $this->terms->session) {
            $this->lease()?->verify();
        }

        return $this->timeLeft() > 0;
    }

    /** Returns for how many seconds the lease is valid, or 0 if it is not held. It sends no command. */
    public function timeLeft(): float
    {
        return ($this->lease()?->left() ?? 0) / 1000;
    }

    /**
     * Returns the fencing token. Send it with each write, so that your database can reject a holder that writes late.
     *
     * @return ?int Null before a grant and after a release.
     */
    public function fence(): ?int
    {
        return $this->lease()?->fence;
    }

    /**
     * Runs a command only if the server finds the lock held at that moment. It needs Redis 7.0 or later, or Valkey.
     * The client adds no prefix to the command's keys, and serializes nothing.
     *
     * @throws \InvalidArgumentException The client has a key prefix, and no argument begins with it.
     * @throws LockLost The command has not run.
     * @throws ConnectionError The command may have run. It is never sent twice.
     */
    public function guarded(string $command, string|int ...$arguments): mixed
    {
        $lease = $this->lease() ?? throw $this->loss();
        $this->requireKeyPrefix($arguments);

        try {
            return $lease->guard([$command, ...$arguments]);
        } catch (ServerError $error) {
            throw $error->is('NOTHELD') ? $this->loss() : $error;
        }
    }

    /**
     * Makes a shared lock exclusive, with a new fencing token. The lease keeps its end.
     *
     * @return bool False if others still share it, or if it is lost.
     * @throws ServerError With the code DEADLOCK if another holder waits for an upgrade, too.
     */
    public function upgrade(float $wait = 10): bool
    {
        $call = $this->limitsOutages && $wait > 0 ? Call::Blocking : Call::Holder;

        return $this->lease()?->upgrade($this->mailbox, $call, Clock::milliseconds('wait', $wait)) ?? false;
    }

    /** Makes an exclusive lock shared. Returns false if it is lost. */
    public function downgrade(): bool
    {
        return $this->lease()?->downgrade() ?? false;
    }

    /**
     * Returns the owner, with which another process can call takeOver(). The two processes don't learn of each other's
     * renewals and releases, so only one of them should go on.
     *
     * After this call, the lease can't be renewed during a quarantine, the grace period after an unclean failover.
     */
    public function handOver(): ?string
    {
        return $this->lease()?->handOver();
    }

    /**
     * Continues the lease of another process.
     *
     * A renewal of that process that got no reply may still arrive and shorten the lease, and this object can't know of
     * it. So rely on no more than the shortest ttl with which that process has renewed.
     *
     * @param bool $renew With false, the lease keeps the end that the server shows, which replicas may not have yet.
     * @return bool False if that lease is over.
     */
    public function takeOver(string $owner, bool $renew = true): bool
    {
        if ($this->timeLeft() > 0 || $this->terms->session) {
            throw new \LogicException('Only a lock that is not held, and has no session, can take over a lease');
        }

        $lease = new Lease($this->connection, $this->terms, $owner, $this->onEvent);
        $isHeld = $lease->takeOver() && (!$renew || $lease->renew($this->terms->ttl));

        $this->holds = 1;
        $this->lease = $isHeld ? $lease : null;

        return $isHeld;
    }

    /** @internal As takeOver(), for a caller who has asked the server already. */
    public function adoptHolder(Holder $holder, int $askedAt): bool
    {
        $this->holds = 1;
        $this->lease = new Lease($this->connection, $this->terms, $holder->owner, $this->onEvent);

        return $this->lease->adopt($holder, $askedAt);
    }

    /** @internal Lets a long outage end this lock's waits. */
    public function limitOutages(): void
    {
        $this->limitsOutages = true;
    }

    /**
     * Only the server knows which arguments are keys. But if none has the prefix, the command misses the client's data.
     *
     * @param array<string|int> $arguments
     */
    private function requireKeyPrefix(array $arguments): void
    {
        // In Laravel, the tenant may have changed since this lock was made. The keys of both tenants are accepted.
        $prefixes = array_diff([$this->connection->key('')->prefix, $this->terms->key->prefix], [null, '']);
        if ($prefixes === [] || $arguments === []) {
            return;
        }

        foreach ($prefixes as $prefix) {
            if (array_filter($arguments, fn (string|int $argument): bool => str_starts_with("$argument", $prefix))) {
                return;
            }
        }

        $wanted = reset($prefixes);

        throw new \InvalidArgumentException("guarded() adds no key prefix, so begin the command's keys with '$wanted'");
    }

    /** After a fork, the lease stays with the parent. */
    private function lease(): ?Lease
    {
        return $this->lease !== null && $this->lease->processId === getmypid() ? $this->lease : null;
    }

    private function reenter(int $wait): void
    {
        $lease = $this->lease;

        if ($lease->left() < $this->terms->ttl && !$lease->renew($this->terms->ttl, $wait)) {
            $this->lease = null;

            try {
                $lease->release();
            } catch (ServerError) {
                // The release is sent again with the next call, and the caller must hear of the loss.
            }

            throw $this->loss();
        }

        $this->holds++;
    }

    /** Returns whether the lease has outlasted the work. An outage afterwards must not hide the work's result. */
    private function releaseAfterWork(Lease $lease): bool
    {
        try {
            if ($this->lease === $lease) {
                $this->release();
            }
        } catch (ServerError $error) {
            if (!$error->isTransient()) {
                throw $error;
            }
        }

        return $lease->outcome === null || $lease->outcome === Outcome::Released;
    }

    private function loss(): LockLost
    {
        return new LockLost("The lock '{$this->terms->key->name}' is lost, so stop the work that it protects");
    }
}
