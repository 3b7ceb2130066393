<?php

declare(strict_types=1);

namespace Redislock\Symfony;

use Redislock\Lock;

/** @internal What a Key carries. Only when it is serialized do its leases give up the right to be reclaimed. */
final class KeyState implements \JsonSerializable
{
    /** @var \SplObjectStorage<Store, Lock> A CombinedStore gives one Key to several stores. */
    public \SplObjectStorage $locks;
    /** Whether the Key has a serialized copy, or is one. Its leases can then change without our knowledge. */
    public bool $hasCopies = false;
    /** @var list<string> The owners that came from another process. */
    private array $received = [];

    public function __construct()
    {
        $this->locks = new \SplObjectStorage();
    }

    /** @return list<string> */
    public function handOver(): array
    {
        $owners = $this->received;

        foreach ($this->locks as $store) {
            $owners[] = $this->locks[$store]->handOver();
        }

        return array_values(array_unique(array_filter($owners)));
    }

    /** @return array{owners: list<string>} */
    public function __serialize(): array
    {
        $this->hasCopies = true;

        return ['owners' => $this->handOver()];
    }

    /** @return array{owners: list<string>} */
    public function jsonSerialize(): array
    {
        return $this->__serialize();
    }

    /** @param array{owners?: list<string>|string} $data The JSON of 0.5.0 has no owners. XML unwraps a single one. */
    public function __unserialize(array $data): void
    {
        $this->locks = new \SplObjectStorage();
        $this->hasCopies = true;
        $this->received = (array) ($data['owners'] ?? []);
    }
}
