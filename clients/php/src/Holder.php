<?php

declare(strict_types=1);

namespace Redislock;

/** Somebody who holds a lock. Of another library's lock, only the time left is known. */
class Holder
{
    /** The holder's host name, read from the owner. Null if no redislock client has generated that owner. */
    public readonly ?string $host;
    /** The holder's process id. Null if `$host` is null. */
    public readonly ?int $processId;
    /** The holder's label. Null if it has none, or if `$host` is null. */
    public readonly ?string $label;

    /**
     * @param float $age Seconds since the grant.
     * @param float $timeLeft Seconds until the lease expires.
     * @param int $holds The hold count in the server.
     */
    public function __construct(
        public readonly string $owner,
        public readonly int $fence,
        public readonly float $age,
        public readonly float $timeLeft,
        public readonly bool $shared = false,
        public readonly int $permits = 1,
        public readonly int $holds = 1,
    ) {
        preg_match('~^(?<host>[^/ ]+)/(?<process>\d{1,10})/[^/ ]+/[^/ ]{16,}(?: (?<label>.*))?$~sD', $owner, $parts);

        $this->host = $parts['host'] ?? null;
        $this->processId = isset($parts['process']) ? (int) $parts['process'] : null;
        $this->label = $parts['label'] ?? null;
    }

    /**
     * Reads the reply to LOCK.INFO.
     *
     * @internal
     * @return list<self> The oldest grant comes first.
     */
    public static function allIn(mixed $reply): array
    {
        if ($reply === null) {
            return [];
        }

        $info = self::fieldsIn($reply);
        $holders = [];

        foreach ($info['holders'] ?? throw ServerError::unexpected($reply) as $entry) {
            $fields = self::fieldsIn($entry);
            $holders[] = new self(
                owner: $fields['owner'] ?? '',
                fence: $fields['fence'] ?? 0,
                age: ($fields['held'] ?? 0) / 1000,
                timeLeft: $fields['ttl'] / 1000,
                shared: $info['mode'] === 'shared',
                permits: $fields['permits'] ?? 1,
                holds: $fields['holds'] ?? 1,
            );
        }

        usort($holders, fn (self $first, self $second): int => $first->fence <=> $second->fence);

        return $holders;
    }

    /** @return array<string, mixed> */
    private static function fieldsIn(mixed $map): array
    {
        if (!is_array($map)) {
            throw ServerError::unexpected($map);
        }

        // In RESP2, a map is a flat list.
        return array_is_list($map) ? array_column(array_chunk($map, 2), 1, 0) : $map;
    }
}
