<?php

declare(strict_types=1);

namespace Redislock\Internal;

use Predis\PredisException;
use Redislock\ConnectionError;
use Redislock\ServerError;
use Symfony\Component\Cache\Exception\InvalidArgumentException as SymfonyException;

/** @internal Turns the failures of the Redis libraries into the errors of this package. */
final class Library
{
    private const OLD_MODULE = 'the redislock module is older than this library, and must be upgraded first';

    /** By a pattern for the reply's beginning. The first match counts. */
    private const ADVICE = [
        "/^ERR unknown option '/" => self::OLD_MODULE,
        // LOCK.NEXT follows another command of the module, so a server that lacks it does have the module.
        '/^ERR unknown command .LOCK\.NEXT/' => self::OLD_MODULE,
        '/^ERR unknown command/' => 'is the redislock module loaded?',
        '/^ERR ttl must be between/' => "for a longer lock, raise max-ttl in each server's loadmodule line",
    ];

    /** The server's advice for those who send its commands by hand. An application can't follow it. */
    private const ADVICE_FOR_RAW_CLIENTS = [
        '/: create one with LOCK\.NEXT NEW 0$/',
        '/\. If the conditions under RECLAIM .*/',
    ];

    /** Runs code that may open a socket. */
    public static function call(\Closure $call, int $timeout): mixed
    {
        // New sockets take this timeout unless they have their own. PHP's 60 seconds would outlast a lease.
        $default = ini_set('default_socket_timeout', (string) ceil($timeout / 1000));
        // After a failover, phpredis's cache of a cluster's slots would give each new client the dead primary again.
        $cachesSlots = ini_set('redis.clusters.cache_slots', '0');

        // Some causes, such as an untrusted certificate, appear only in a warning.
        $warning = null;
        set_error_handler(function (int $level, string $message) use (&$warning): void {
            $warning ??= $message;
        }, E_WARNING);

        try {
            return @$call();
        } catch (\RedisException | \RedisClusterException | PredisException $error) {
            throw self::errorOf($error->getMessage(), $error, $warning);
        } catch (SymfonyException $error) {
            throw self::errorOf(self::failureIn($error) ?? throw $error, $error, $warning);
        } finally {
            restore_error_handler();
            ini_set('default_socket_timeout', $default);
            if ($cachesSlots !== false) {
                ini_set('redis.clusters.cache_slots', $cachesSlots);
            }
        }
    }

    /** The libraries use one class for both kinds of error, so only the server's code tells them apart. */
    public static function errorOf(string $message, ?\Throwable $cause = null, ?string $warning = null): ServerError
    {
        $message = preg_replace('/^`\w+` failed: /', '', trim($message));

        if (!preg_match('/^(?!SSL|AUTH|SELECT|ERR max number of clients)[A-Z]{3,} /', $message)) {
            return new ConnectionError($warning === null ? $message : "$message ($warning)", previous: $cause);
        }

        $error = new ServerError(preg_replace(self::ADVICE_FOR_RAW_CLIENTS, '', $message), previous: $cause);
        foreach (self::ADVICE as $pattern => $advice) {
            if (preg_match($pattern, $message)) {
                return $error->withAdvice($advice);
            }
        }

        return $error;
    }

    /** Each library has its own words for a reset, but all quote the operating system when they can't connect. */
    public static function mayBeReset(ServerError $error): bool
    {
        return $error instanceof ConnectionError
            && !preg_match('/refused|timed out|unreachable|No route|No such file|getaddrinfo/', $error->getMessage());
    }

    /** `RedisAdapter::createConnection()` throws the same class for an outage and for a wrong DSN, which gives null. */
    private static function failureIn(SymfonyException $error): ?string
    {
        // Older versions quote the DSN, with its password.
        $message = preg_replace('/^Redis connection ".*" failed/s', 'Redis connection failed', $error->getMessage());

        return match (1) {
            preg_match('/DB index/', $message) => null,
            preg_match('/^Redis connection failed: (?<cause>\w.*)/s', $message, $parts) => $parts['cause'],
            preg_match('/^Redis connection |^Failed to retrieve master/', $message) => $message,
            default => null,
        };
    }
}
