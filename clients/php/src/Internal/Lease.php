<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

/** @internal The list that holds a worker's current request. Every step is safe to repeat. '' means no request. */
final class Lease
{
    private const TAKE = 1;
    private const TAKE_UNSTARTED = 2;

    public readonly string $key;
    public readonly string $queue;

    public function __construct(
        private readonly Connection $connection,
        string $worker,
        public readonly Command $command,
        public readonly int $seconds,
    ) {
        $this->key = "rmb:lease:$worker:1:$command->name";
        $this->queue = "msgbus.$command->name";
    }

    public function take(): string
    {
        // If replicas confirm each response, no failover puts a started request into a free lease.
        $mode = $this->connection->url->replicas > 0 ? self::TAKE_UNSTARTED : self::TAKE;
        return $this->connection->step($this->key, 'work', $this->seconds, $mode)[0];
    }

    /** Return whether a request has come, which the next `take` returns. */
    public function wait(float $seconds): bool
    {
        return $this->connection->move($this->queue, $this->key, 'LEFT', $seconds) !== null;
    }

    /** Send the response. With `takeNext`, return the next request if one is waiting. */
    public function finish(string $request, string $response, bool $takeNext): string
    {
        $next = $takeNext ? $this->connection->step($this->key, 'next', $this->seconds, sha1($request), $response) : 0;
        if (is_string($next)) {
            return $next;
        }
        $this->connection->step($this->key, 'finish', $request, $response);
        return '';
    }

    public function retry(string $request, string $response, ?float $delay): void
    {
        $this->connection->step($this->key, 'retry', $request, $response, ...($delay === null ? [] : ["$delay"]));
    }

    /** Renew the lease, and return whether the caller has cancelled the request. */
    public function watch(string $source, string $ref, int $late): bool
    {
        // The step lets a heartbeat age before it renews it, but a handler counts on the whole lease from now.
        $seconds = min(86400, $this->seconds + min(10, intdiv($this->seconds, 2)));
        return $this->connection->step($this->key, 'watch', $seconds, $source, $ref, $late) === [1];
    }

    /** Give back a request that has not started, and end the heartbeat. */
    public function leave(): void
    {
        $this->connection->step($this->key, 'leave');
    }
}
