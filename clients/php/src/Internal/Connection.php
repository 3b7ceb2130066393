<?php

declare(strict_types=1);

namespace Redislock\Internal;

use Redislock\ConnectionError;
use Redislock\ServerError;

/** @internal The one place that sends commands, connects again, and repeats after transient errors. */
final class Connection
{
    private const RETRY_FOR = 5000;
    /** It outlasts a failover, since no renewal in the background would. */
    private const RETRY_RENEWALS_FOR = 20_000;
    private const SHORTEST_TIMEOUT = 100;
    private const LONGEST_TIMEOUT = 3000;

    /** How long the server may take for a reply. */
    public int $timeout;
    /** How many commands were sent, and how many of them got no reply. */
    public int $commands = 0;
    public int $unanswered = 0;

    private ?Link $link = null;
    /** @var array<string, array{key: string, owner: string, until: int}> */
    private array $unfinishedReleases = [];

    public function __construct(private readonly \Closure $connect, private readonly ?int $retryFor)
    {
        $this->timeout = max(self::SHORTEST_TIMEOUT, min(self::LONGEST_TIMEOUT, $retryFor ?: PHP_INT_MAX));
    }

    /**
     * Calls `$attempt` until it throws no transient error: for `$wait`, or for `retryFor` if that is 0.
     *
     * @template Result
     * @param \Closure(): Result $attempt
     * @return Result
     */
    public function retry(\Closure $attempt, int $wait = 0): mixed
    {
        $began = Clock::now();
        $wasConnected = $this->link !== null;

        for ($failures = 0;; $failures++) {
            try {
                $this->finishReleases();

                return $attempt();
            } catch (ServerError $error) {
                $spent = Clock::now() - $began;
                $left = ($wait ?: $this->patienceAfter($error)) - $spent;

                // What we knew may just be out of date: the server has closed an idle connection, or a slot has moved.
                $wasStale = $failures === 0 && $wasConnected && $spent < $this->timeout / 2
                    && ($error instanceof ConnectionError || $error->is('MOVED', 'NOMAILBOX'));
                if ($wasStale) {
                    continue;
                }

                if (!$error->isTransient() || $left <= 0) {
                    throw $error;
                }

                // Random pauses keep clients from coming back together.
                usleep(1000 * min($left, random_int(0, 25 << min($failures, 5))));
            }
        }
    }

    /** The argument `$wait` of retry() for a renewal. */
    public function patienceOfRenewals(): int
    {
        return $this->retryFor ?? self::RETRY_RENEWALS_FOR;
    }

    /**
     * Sends a command whose first argument is the key, once.
     *
     * @param list<string|int> $arguments
     */
    public function send(string $command, string $key, array $arguments, int $blocksFor = 0): mixed
    {
        return $this->exchange($key, [$command, $this->link()->prefixed($key), ...$arguments], $blocksFor);
    }

    /**
     * For a holder, a key that was overwritten is the same as Null: the lock is lost.
     *
     * @param list<string|int> $arguments
     */
    public function sendAsHolder(string $command, string $key, array $arguments): mixed
    {
        try {
            return $this->send($command, $key, $arguments);
        } catch (ServerError $error) {
            return $error->is('WRONGTYPE') ? null : throw $error;
        }
    }

    public function sendToServerOf(string $key, string|int ...$words): mixed
    {
        return $this->exchange($key, $words, 0);
    }

    /** Ends an owner's lease and its wait. Returns false if it had no lease. */
    public function release(string $key, string $owner, int $ttl): bool
    {
        $unansweredBefore = $this->unanswered;

        try {
            $reply = $this->retry(fn (): mixed => $this->sendAsHolder('LOCK.RELEASE', $key, [$owner, 'ALL']));
        } catch (\Throwable $error) {
            $this->releaseLater($key, $owner, $ttl);

            throw $error;
        }

        return match ($reply) {
            0 => true,
            // An attempt whose reply was lost may have released it.
            null => $this->unanswered > $unansweredBefore,
            default => throw ServerError::unexpected($reply),
        };
    }

    /** PHP has no background tasks, so this release goes out with the next call, or at the end of the script. */
    public function releaseLater(string $key, string $owner, int $ttl): void
    {
        $this->unfinishedReleases["$owner $key"] = ['key' => $key, 'owner' => $owner, 'until' => Clock::now() + $ttl];

        Shutdown::add(spl_object_hash($this), Clock::CENTURY, $this->finishReleases(...));
    }

    /** Stops at the first transient error, so that a dead server costs one timeout. */
    public function finishReleases(): void
    {
        foreach ($this->unfinishedReleases as $name => $release) {
            try {
                if (Clock::now() < $release['until']) {
                    $this->send('LOCK.RELEASE', $release['key'], [$release['owner'], 'ALL']);
                }
            } catch (ServerError $error) {
                if ($error->isTransient()) {
                    return;
                }
            }

            unset($this->unfinishedReleases[$name]);
        }

        Shutdown::remove(spl_object_hash($this));
    }

    public function uses(Link $link): bool
    {
        return $this->link === $link || $link->isBusy;
    }

    public function link(): Link
    {
        // After a fork, parent and child would read each other's replies.
        if ($this->link === null || $this->link->isInherited()) {
            $this->link = null;
            $link = Link::of($this->connect, $this->timeout);

            $this->timeout = min($this->timeout, $link->readTimeout() ?? PHP_INT_MAX);
            $link->open($this->timeout);

            $this->link = $link;
        }

        return $this->link;
    }

    /** @param list<string|int> $words */
    private function exchange(string $key, array $words, int $blocksFor): mixed
    {
        // The link is put back only after its reply. Otherwise another command could take that reply for its own: the
        // next one after a timeout, or one from a signal handler.
        $link = $this->link();
        $link->isBusy = true;
        $this->link = null;
        $this->commands++;

        try {
            $reply = $link->send($key, $words, $this->timeout + $blocksFor);
            $this->link = $link;

            return $reply;
        } catch (\Throwable $error) {
            $isReply = $error instanceof ServerError && !$error instanceof ConnectionError;
            $this->unanswered += $isReply ? 0 : 1;

            // After these replies the server may have been replaced, so the next command looks it up again.
            if (!$isReply || $error->is('READONLY', 'MASTERDOWN', 'MOVED')) {
                $link->close();
            } elseif (!$error->is('NOREPLICAS', 'CLUSTERDOWN')) {
                $this->link = $link;
            }

            throw $error;
        } finally {
            $link->isBusy = false;
        }
    }

    private function patienceAfter(ServerError $error): int
    {
        $failsFast = $error instanceof ConnectionError && $this->timeout < 1000;

        return $this->retryFor ?? ($failsFast ? 0 : self::RETRY_FOR);
    }
}
