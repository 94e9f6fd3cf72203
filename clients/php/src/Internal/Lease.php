<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use InvalidArgumentException;

/** @internal The list that holds a worker's current request. Every step is safe to repeat. '' means no request. */
final class Lease
{
    private readonly string $key;

    public function __construct(
        private readonly Connection $connection,
        private readonly string $command,
        private readonly int $seconds,
    ) {
        if ($command === '' || preg_match('~^(system|backlog)\.~', $command)) {
            throw new InvalidArgumentException('the command must not be empty, or begin with system. or backlog.');
        }
        if ($seconds < 1 || $seconds > 86400) {
            throw new InvalidArgumentException('the lease must be 1 to 86400 seconds');
        }
        $this->key = 'rmb:lease:' . bin2hex(random_bytes(16)) . ":1:$command";
    }

    /** Return a request, or else wait briefly for one, which the next `take` returns. */
    public function take(): string
    {
        $request = $this->connection->step($this->key, 'next', $this->seconds);
        if ($request === '') {
            $this->connection->move("msgbus.$this->command", $this->key, 'LEFT', min(2, $this->seconds / 3));
        }
        return $request;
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

    public function renew(): void
    {
        $this->connection->step($this->key, 'renew', $this->seconds);
    }

    /** Give back a request that has not started, and end the heartbeat. */
    public function leave(): void
    {
        $this->connection->step($this->key, 'leave');
        $this->connection->close();
    }
}
