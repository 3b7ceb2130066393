<?php

declare(strict_types=1);

namespace Redislock\Internal;

use Predis\Command\Command;
use Predis\Connection\ConnectionException;
use Predis\Connection\NodeConnectionInterface;

/**
 * Makes predis 3 skip a Sentinel that has timed out.
 *
 * predis goes on to the next Sentinel only after a `ConnectionException`. In predis 3, a timeout has another class, so
 * it connects to the same Sentinel again. As one of that connection's connect commands, this command then throws the
 * exception that predis needs, before anything is sent.
 *
 * It throws only once, because the application may give the same connection object to its next client. After that it
 * is `CLIENT ID`, which changes nothing, and whose errors predis ignores.
 *
 * @internal
 */
final class PredisSentinelSkip extends Command
{
    /** @param ?NodeConnectionInterface $sentinel Becomes null when it has been skipped. */
    public function __construct(private ?NodeConnectionInterface $sentinel)
    {
        $this->setArguments(['ID']);
    }

    public function getId(): string
    {
        return 'CLIENT';
    }

    public function serializeCommand(): string
    {
        if ($this->sentinel === null) {
            return parent::serializeCommand();
        }

        $failure = new ConnectionException($this->sentinel, "The Sentinel $this->sentinel has timed out");
        $this->sentinel->disconnect();
        $this->sentinel = null;

        throw $failure;
    }
}
