<?php

declare(strict_types=1);

namespace Redislock\Laravel;

use Redislock\Internal\Clock;
use Redislock\Internal\Connection;
use Redislock\ServerError;

/**
 * Lets the scheduler's requests for locks outlast a quarantine. Laravel never repeats a scheduled task, so an error
 * would cost a daily one its day.
 *
 * `withoutOverlapping` runs a task only once if all machines ask at the same moment, as they do when a minute begins.
 * So they all sleep until the end that the server has named. If they queued for the lock, or retried with the
 * library's random pauses, a short task would run on each machine in turn.
 *
 * @internal
 */
final class QuarantineWait
{
    /**
     * In milliseconds. The scheduler starts each minute, so its runs would pile up if they waited longer. Only the
     * store's option `retry_for` raises this limit.
     */
    private const LONGEST_WAIT = 60_000;

    /**
     * When the present wait must be over. It stays until a request gets an answer, so that the tasks of a run share
     * one limit, even if the server crashes again and again.
     */
    private ?int $deadline = null;

    /**
     * Calls `$request`, and again after a quarantine.
     *
     * @param Connection $connection The one that `$request` uses.
     * @param \Closure(): bool $request
     * @throws ServerError With `QUARANTINE`, at once, if the quarantine does not end in time.
     */
    public function run(Connection $connection, \Closure $request): bool
    {
        while (true) {
            $connection->retriesInQuarantine = false;

            try {
                $answer = $request();
                $this->deadline = null;

                return $answer;
            } catch (ServerError $error) {
                $this->sleepOrThrow($error, max(self::LONGEST_WAIT, $connection->retryFor ?? 0));
            } finally {
                $connection->retriesInQuarantine = true;
            }
        }
    }

    private function sleepOrThrow(ServerError $error, int $longestWait): void
    {
        [$timeLeft] = sscanf($error->getMessage(), 'QUARANTINE %d');
        $now = Clock::now();
        $deadline = $this->deadline ?? $now + $longestWait;

        if ($timeLeft === null || $now + $timeLeft > $deadline) {
            throw $error;
        }

        $this->deadline = $deadline;

        // The server's clock counts whole milliseconds, so one more is sure to be after the end.
        usleep(1000 * ($timeLeft + 1));
    }
}
