<?php

declare(strict_types=1);

namespace Redislock\Internal;

use Redislock\ServerError;

/**
 * Guards one new client against phpredis's pool of persistent sockets. Create it before the client.
 *
 * A socket from the pool keeps the database of its last user, although its client reports 0. Processes would then take
 * the same lock in different databases.
 *
 * @internal
 */
final class SocketPool
{
    /** @var array<int, resource> The streams from before the client. Persistent ones are of another type. */
    private readonly array $olderStreams;

    public function __construct()
    {
        $this->olderStreams = get_resources('stream');
    }

    /** Selects database 0, if the client has selected none and its socket may come from the pool. */
    public function resetDatabase(\Redis $client, Link $link, int $timeout): void
    {
        // Without pooling, persistent clients share one socket, and the others must keep their database.
        if (!(int) ini_get('redis.pconnect.pooling_enabled')) {
            return;
        }

        // A client from `new Redis([...])` has no socket yet. getDbNum() would open one, but hide why that fails.
        if (!$client->isConnected()) {
            self::sendIfAllowed($link, ['PING'], $timeout);
        }

        if ($client->getDbNum() === 0 && !$this->hasOrdinarySocket($client)) {
            self::sendIfAllowed($link, ['SELECT', 0], $timeout);
        }
    }

    /**
     * A client does not say whether it is persistent, and PHP does not list a pooled socket of an earlier request. But
     * connect() leaves a new stream to the server. Such a client is spared a round trip, and an entry in ACL LOG.
     */
    private function hasOrdinarySocket(\Redis $client): bool
    {
        // A Unix socket has no port.
        $addressEnd = $client->getPort() > 0 ? ":{$client->getPort()}" : $client->getHost();

        foreach (array_diff_key(get_resources('stream'), $this->olderStreams) as $stream) {
            if (str_ends_with((string) stream_socket_get_name($stream, remote: true), $addressEnd)) {
                return true;
            }
        }

        return false;
    }

    /**
     * Locks need neither command, and a user without SELECT can't have left database 0.
     *
     * @param list<string|int> $words
     */
    private static function sendIfAllowed(Link $link, array $words, int $timeout): void
    {
        try {
            $link->send('', $words, $timeout);
        } catch (ServerError $error) {
            if (!$error->is('NOPERM')) {
                // A reply may still arrive, so the socket must not go back to the pool.
                $link->close();

                throw $error;
            }
        }
    }
}
