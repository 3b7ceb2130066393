<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal What the application asks for. */
final class Terms
{
    private const LONGEST_LABEL = 256;

    private static ?string $host = null;
    private static ?string $program = null;

    /** @var list<string|int> The options of a request. With HOLD 1, one that is sent twice counts once. */
    public array $options = ['HOLD', 1];
    public bool $shared = false;

    public function __construct(
        public readonly Key $key,
        public readonly int $ttl,
        private readonly ?string $label,
        public readonly bool $session,
    ) {
    }

    /** Asks for a read lock, or with a limit for a semaphore. */
    public function share(?int $limit, int $permits): void
    {
        $this->shared = true;
        $this->options = match (true) {
            $permits > 1 => ['SHARED', 'LIMIT', $limit, 'PERMITS', $permits, ...$this->options],
            $limit !== null => ['SHARED', 'LIMIT', $limit, ...$this->options],
            default => ['SHARED', ...$this->options],
        };
    }

    public static function check(?string $label, ?int $limit, int $permits): void
    {
        $problem = match (true) {
            !self::isLabel($label ?? '') => 'label must be UTF-8 text of at most ' . self::LONGEST_LABEL . ' bytes',
            $limit === null => $permits === 1 ? null : 'permits needs a limit',
            $limit < 1 => "limit is $limit, but must be at least 1",
            $permits < 1 || $permits > $limit => "permits is $permits, but must be from 1 to the limit of $limit",
            default => null,
        };

        if ($problem !== null) {
            throw new \InvalidArgumentException($problem);
        }
    }

    public static function isLabel(string $text): bool
    {
        return strlen($text) <= self::LONGEST_LABEL && preg_match('//u', $text) === 1;
    }

    /** Each acquisition has a new owner, so that a late release can't end a later lease. */
    public function newOwner(): string
    {
        self::$host ??= self::readable((string) gethostname());
        self::$program ??= self::readable(basename($_SERVER['SCRIPT_FILENAME'] ?? ''));
        $random = random_bytes(16);
        $owner = self::$host . '/' . getmypid() . '/' . self::$program . '/' . bin2hex($random);

        return $this->label === null ? $owner : "$owner $this->label";
    }

    private static function readable(string $name): string
    {
        // PHP 8.2 can crash if a signal handler throws after a slow call whose result is an argument.
        $plain = preg_replace('/[^\w.-]/', '_', $name);

        return substr($plain, 0, 64) ?: 'unknown';
    }
}
