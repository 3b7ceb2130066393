<?php

declare(strict_types=1);

namespace Redislock;

/** Somebody else has the lock, and the wait is over. */
class LockNotGranted extends \RuntimeException
{
}
