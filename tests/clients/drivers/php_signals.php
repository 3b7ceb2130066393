<?php

// Runs the driver's signal handlers whenever the package reads its clock: before and after each request.
//
// The driver cancels a wait with a handler that throws. With pcntl_async_signals(), that can happen between the
// arguments of any call. PHP 8.2 then frees an argument that it has not passed yet, and may crash.

declare(strict_types=1);

namespace Redislock\Internal;

/** The package calls hrtime() without a namespace, so PHP prefers this function to its own. */
function hrtime(bool $asNumber): int
{
    pcntl_signal_dispatch();

    return \hrtime($asNumber);
}
