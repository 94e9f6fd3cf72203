<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RmbPeer\RmbError;

/** @internal Runs commands and the steps of the gateway's script. It connects when needed, and repeats no command. */
final class Connection
{
    private const SILENCE_SECONDS = 8;
    private const GRACE_SECONDS = 3; // more than any command blocks

    /** That of the current call. It shortens the wait for a silent Redis. */
    public ?Deadline $deadline = null;
    private ?Socket $socket = null;
    private ?string $sha = null;
    private bool $canWatch = false;
    private int $process = 0;

    public function __construct(public readonly RedisUrl $url)
    {
    }

    public function command(string|int ...$words): mixed
    {
        $timeout = min(self::SILENCE_SECONDS, ($this->deadline?->secondsLeft() ?? INF) + self::GRACE_SECONDS);
        try {
            if (!$this->isOpen()) {
                $this->socket = Socket::open($this->url, $timeout);
                $this->process = getmypid();
            }
            return $this->socket->command($words, $timeout);
        } catch (RedisFailure $failure) {
            if (!in_array($failure->reply, ['OOM', 'NOSCRIPT'], true)) {
                $this->close(); // the server may be a former primary
            }
            throw $failure;
        }
    }

    /** Returns null for a step that a gateway of 0.7.0 lacks. */
    public function step(string $key, string $name, string|int ...$arguments): mixed
    {
        $run = fn (string $sha) => $this->canWatch || !in_array($name, ['watch', 'uid'], true)
            ? $this->command('EVALSHA', $sha, 1, $key, $name, ...$arguments)
            : null;
        try {
            return $run($this->sha ?? $this->loadScript());
        } catch (RedisFailure $failure) {
            if ($failure->reply !== 'NOSCRIPT') {
                throw $failure;
            }
            return $run($this->loadScript());
        }
    }

    /** Move the oldest entry of a list, or return null if none comes in time. */
    public function move(string $from, string $to, string $side, float $seconds): ?string
    {
        $wait = sprintf('%.3F', max(0.01, $seconds)); // 0 would wait forever
        $entry = $this->command('BLMOVE', $from, $to, 'RIGHT', $side, $wait);
        return is_string($entry) ? $entry : null;
    }

    public function isOpen(): bool
    {
        return $this->socket !== null && $this->process === getmypid(); // a forked child needs its own
    }

    public function close(): void
    {
        $this->socket = null;
        $this->sha = null;
    }

    private function loadScript(): string
    {
        $script = $this->command('GETRANGE', 'rmb:worker-script', 0, -1);
        if ($script === '') {
            throw new RedisFailure('no gateway has started on this Redis database');
        }
        [$firstLine] = explode("\n", $script, 2);
        if (!str_contains($firstLine, 'libraries')) {
            $message = 'the gateway is too old for this library: upgrade it to 0.7.0 or later';
            throw new RmbError(RmbError::GATEWAY_TOO_OLD, $message, mayHaveRun: false);
        }
        $this->sha = $this->command('SCRIPT', 'LOAD', $script);
        $this->canWatch = str_contains($firstLine, 'can watch');
        return $this->sha;
    }
}
