<?php

declare(strict_types=1);

namespace Redislock;

/**
 * The events that `onEvent` receives, for metrics.
 *
 * A request ends as granted, refused or failed. A grant ends as released, expired or lost.
 */
enum Outcome: string
{
    case Granted = 'granted';
    case Refused = 'refused';
    /** A server or connection error ended the request. An exception from a signal handler does not count. */
    case Failed = 'failed';
    case Released = 'released';
    /** The lease reached its end, and no renewal had failed. */
    case Expired = 'expired';
    case Lost = 'lost';
}
