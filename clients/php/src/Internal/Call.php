<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal The kinds of call that differ in an outage. */
enum Call
{
    /** A try, a wait, or a question of somebody who holds nothing. */
    case Request;
    /** Symfony's blocking acquire, whose caller can't set a limit. */
    case Blocking;
    case Holder;
    case Renewal;
}
