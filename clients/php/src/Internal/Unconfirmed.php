<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

/**
 * @internal A client's messages whose `send` has failed, and that a gateway may still take.
 * A cancellation by their key names them, or it could miss them.
 */
final class Unconfirmed
{
    private const NAMED_MAX = 256;
    private const LEFT_MAX = 10_000;

    /** @var array<string, string> their keys by `ref`, the oldest first */
    private array $keys = [];

    public function add(string $key, string $ref): void
    {
        $this->keys[$ref] = $key;
        if (count($this->keys) > self::LEFT_MAX) {
            unset($this->keys[array_key_first($this->keys)]);
        }
    }

    /** @return list<string> */
    public function refs(string $key): array
    {
        return array_slice(array_keys($this->keys, $key, true), -self::NAMED_MAX);
    }
}
