<?php

declare(strict_types=1);

namespace Redislock\Tests;

/** A job for the schedule of artisan.php. It has no queue, so the scheduler runs it. */
final class ScheduledJob
{
    public function handle(): void
    {
        \work('job');
    }
}
