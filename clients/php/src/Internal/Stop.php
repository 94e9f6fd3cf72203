<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

/** @internal Knows whether a worker is stopping, and how long it then waits for its handler. */
final class Stop
{
    private const SLOW_SECONDS = 5;
    private const TIMED_OUT_GRACE_SECONDS = 25;

    /** @var list<int> the signals that stop the worker */
    public array $signals = [];
    private ?float $beganAt = null;
    private bool $isExplained = false;

    public function __construct(private readonly ?float $grace)
    {
    }

    public function begin(): void
    {
        $this->beganAt ??= microtime(true);
    }

    public function hasBegun(): bool
    {
        if ($this->signals) {
            pcntl_signal_dispatch();
        }
        return $this->beganAt !== null;
    }

    /** Notice a stop while the handler of this request runs, and log a long wait. That is no error for `onError`. */
    public function watch(string $uid): void
    {
        $canSeeBlocked = $this->signals && function_exists('pcntl_sigtimedwait'); // a timeout blocks them
        if ($canSeeBlocked && pcntl_sigtimedwait($this->signals, nanoseconds: 1) > 0) {
            $this->begin();
        }
        if ($this->hasBegun() && !$this->isExplained && microtime(true) >= $this->beganAt + self::SLOW_SECONDS) {
            $this->isExplained = true;
            error_log("rmb-peer: the stop waits for the handler of request $uid");
        }
    }

    /** Unless the program has set a grace, only the handler's own timeout starts one. */
    public function isGraceOver(?float $signalledAt, ?float $timedOutAt): bool
    {
        $lateAt = $this->grace === null ? $timedOutAt : $signalledAt;
        $seconds = $this->grace ?? self::TIMED_OUT_GRACE_SECONDS;
        return microtime(true) >= max($this->beganAt ?? INF, $lateAt ?? INF) + $seconds;
    }
}
