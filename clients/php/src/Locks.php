<?php

declare(strict_types=1);

namespace Redislock;

use Redislock\Internal\Call;
use Redislock\Internal\Clock;
use Redislock\Internal\Connection;
use Redislock\Internal\HidesPasswords;
use Redislock\Internal\Mailbox;
use Redislock\Internal\Terms;

/** Creates locks on one server, Sentinel group or cluster. They share one connection. All times are seconds. */
class Locks
{
    use HidesPasswords;

    private readonly Connection $connection;
    private readonly Mailbox $mailbox;

    /**
     * @param \Closure(): (\Redis|\RedisCluster|\Predis\ClientInterface) $connect Returns a new client, with its login,
     *     database and key prefix. It is called for the first command, after a failure or a fork, and while sessions
     *     occupy all earlier clients. The client belongs to this package, which changes its options and closes it.
     * @param ?float $retryFor How long a call waits for an unavailable server; 0 makes one attempt. The default is 5,
     *     20 for a renewal, and 30 for Symfony's blocking acquire. Other waits go on until their own limit.
     * @param ?\Closure(Outcome, string, float, ?ServerError): mixed $onEvent For metrics. It gets the outcome, the key,
     *     the time waited or held, and the cause of a failure. The end of a lease is noticed at its next use.
     */
    public function __construct(\Closure $connect, ?float $retryFor = null, private readonly ?\Closure $onEvent = null)
    {
        $retryBudget = $retryFor === null ? null : Clock::milliseconds('retryFor', $retryFor);

        $this->connection = new Connection($connect, $retryBudget);
        $this->mailbox = new Mailbox($this->connection);
    }

    /**
     * Returns a lock that is not held yet. It sends no command: call acquire() or run() on the result.
     *
     * @param float $ttl The length of the lease. Nothing renews it in the background.
     * @param ?string $label Who holds the lock or why, in up to 256 bytes of UTF-8.
     * @param bool $shared Lets other shared holders hold the lock at the same time.
     * @param ?int $limit Makes the lock a semaphore with so many permits.
     * @param int $permits How many of them to take.
     * @param bool $session Ends the lease with the request or the process, and with the connection.
     */
    public function lock(
        string $key,
        float $ttl = 30,
        ?string $label = null,
        bool $shared = false,
        ?int $limit = null,
        int $permits = 1,
        bool $session = false,
    ): Lock {
        $terms = new Terms($this->connection->key($key), Clock::ttl($ttl), $label, $session);
        Terms::check($label, $limit, $permits);

        if ($shared || $limit !== null) {
            $terms->share($limit, $permits);
        }

        return $this->lockWithTerms($terms);
    }

    /**
     * Asks the server who holds a key.
     *
     * @return list<Holder> The oldest grant comes first.
     * @throws ServerError
     */
    public function holders(string $key): array
    {
        return $this->connection->holders($this->connection->key($key), Call::Request);
    }

    /**
     * Ends all leases of a key, but no lock of another library. Holders learn of it only at their next renewal.
     *
     * @throws ServerError
     */
    public function forceRelease(string $key): void
    {
        $target = $this->connection->key($key);

        $this->connection->releaseAll($target, $this->connection->holders($target, Call::Request));
    }

    /** @internal */
    public function lockWithTerms(Terms $terms): Lock
    {
        return new Lock($this->connection, $this->mailbox, $terms, $this->onEvent);
    }

    /** @internal */
    public function sharedConnection(): Connection
    {
        return $this->connection;
    }
}
