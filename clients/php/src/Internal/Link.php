<?php

declare(strict_types=1);

namespace Redislock\Internal;

use Predis\ClientInterface;
use Predis\PredisException;
use Redislock\ConnectionError;
use Redislock\ServerError;

/** @internal One client of a Redis library. It is never used again after it has failed. */
abstract class Link
{
    private const ADVICE = [
        "ERR unknown option 'PERMITS'" => 'permits need the module 0.5.0 or later on all servers',
        'ERR unknown command' => 'is the redislock module loaded?',
    ];

    /** @var ?\WeakMap<object, true> */
    private static ?\WeakMap $closedClients = null;

    /** Whether a command is under way. Only a signal handler can find it so. */
    public bool $isBusy = false;
    private readonly int $processId;

    /** @param \Redis|\RedisCluster|ClientInterface $client */
    final protected function __construct(protected readonly object $client)
    {
        $this->processId = getmypid();
    }

    /** phpredis would put the parent's persistent socket into its pool, and give it to the child's next client. */
    public function __destruct()
    {
        if ($this->isInherited()) {
            $this->close();
        }
    }

    public static function of(\Closure $connect, int $timeout): self
    {
        $client = self::inLibrary($connect, $timeout);

        // A closed client connects again by itself, but forgets SELECT. It would lock in another database.
        if (is_object($client) && isset(self::$closedClients[$client])) {
            throw new \LogicException('The function that connects must return a new client each time');
        }

        return match (true) {
            $client instanceof \Redis, $client instanceof \RedisCluster => new PhpRedisLink($client),
            $client instanceof ClientInterface => new PredisLink($client),
            default => throw new \InvalidArgumentException(
                'The function that connects must return a client of phpredis or predis, not ' . get_debug_type($client),
            ),
        };
    }

    public function isInherited(): bool
    {
        return $this->processId !== getmypid();
    }

    public function open(int $timeout): void
    {
        self::inLibrary($this->prepare(...), $timeout);
    }

    /**
     * Returns null, a number, a string or an array. In a cluster, the key selects the server.
     *
     * @param list<string|int> $words
     */
    public function send(string $key, array $words, int $timeout): mixed
    {
        return self::inLibrary(fn (): mixed => $this->execute($key, $words, $timeout), $timeout);
    }

    public function close(): void
    {
        self::$closedClients ??= new \WeakMap();
        self::$closedClients[$this->client] = true;

        try {
            self::inLibrary($this->disconnect(...), 1);
        } catch (ServerError) {
            // It is closed already.
        }
    }

    /** The key as the server knows it. */
    abstract public function prefixed(string $key): string;

    /** The timeout that the application has set, if any. */
    abstract public function readTimeout(): ?int;

    abstract protected function prepare(): void;

    /** @param list<string|int> $words */
    abstract protected function execute(string $key, array $words, int $timeout): mixed;

    abstract protected function disconnect(): void;

    /** The libraries use one class for both kinds of error, so only the server's code tells them apart. */
    protected static function errorOf(string $message, ?\Throwable $cause = null): ServerError
    {
        $message = preg_replace('/^`\w+` failed: /', '', trim($message));

        if (!preg_match('/^(?!SSL|AUTH|SELECT|ERR max number of clients)[A-Z]{3,} /', $message)) {
            return new ConnectionError($message, previous: $cause);
        }

        foreach (self::ADVICE as $beginning => $advice) {
            if (str_starts_with($message, $beginning)) {
                $message .= " ($advice)";
            }
        }

        return new ServerError($message, previous: $cause);
    }

    private static function inLibrary(\Closure $call, int $timeout): mixed
    {
        // New sockets take this timeout unless they have their own. PHP's 60 seconds would outlast a lease.
        $default = ini_set('default_socket_timeout', (string) ceil($timeout / 1000));

        try {
            // A broken socket also causes a warning, which frameworks would throw in place of the library's exception.
            return @$call();
        } catch (\RedisException | \RedisClusterException | PredisException $error) {
            throw self::errorOf($error->getMessage(), $error);
        } finally {
            ini_set('default_socket_timeout', $default);
        }
    }
}
