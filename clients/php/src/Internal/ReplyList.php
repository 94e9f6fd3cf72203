<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RmbPeer\RmbError;

/** @internal The responses of one call. Each stays in Redis until it is read, so a broken connection loses none. */
final class ReplyList
{
    public readonly string $key;
    /** @var list<string> entries that were returned, and are still in the list */
    private array $batch = [];

    public function __construct(private readonly Connection $connection)
    {
        $this->key = 'rmb-call.lib.' . bin2hex(random_bytes(16)); // the gateway gives such lists an expiry
    }

    /** Return the next responses, or none after the given time or a failure. */
    public function read(float $seconds): array
    {
        try {
            $this->batch = $this->batch
                ? $this->connection->step($this->key, 'read', sha1($this->batch[0]), count($this->batch))
                : $this->wait($seconds);
        } catch (RedisFailure | RmbError) {
            usleep(100_000);
            return [];
        }
        return array_map([Entry::class, 'decode'], $this->batch);
    }

    /** Return, by `ref`, the uids that the gateway names within a second for calls that it has taken. */
    public function uids(array $refs): array
    {
        $end = new Deadline(1);
        $uids = [];
        try {
            while ($refs && $this->connection->isOpen() && !$end->hasPassed()) {
                foreach ($refs as $ref) {
                    $uids[$ref] = $this->connection->step($this->key, 'uid', $ref);
                }
                $refs = array_keys($uids, 0, strict: true); // the gateway is still looking
                usleep($refs ? 50_000 : 0);
            }
        } catch (RedisFailure | RmbError) {
            // The timeout's error has no uid.
        }
        return array_filter($uids);
    }

    public function delete(): void
    {
        try {
            if ($this->connection->isOpen()) {
                $this->connection->command('DEL', $this->key);
            }
        } catch (RedisFailure) {
            // The list expires.
        }
    }

    private function wait(float $seconds): array
    {
        try {
            return (array) $this->connection->move($this->key, $this->key, 'RIGHT', $seconds);
        } catch (RedisFailure $failure) {
            if ($failure->reply === null) {
                throw $failure;
            }
            usleep(100_000); // a full Redis rejects the wait, but runs the script
            return $this->connection->step($this->key, 'read', '', 0);
        }
    }
}
