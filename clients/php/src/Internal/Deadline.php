<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

/** @internal A time on the monotonic clock. */
final class Deadline
{
    private readonly float $end;

    public function __construct(float $seconds)
    {
        $this->end = hrtime(true) / 1e9 + $seconds;
    }

    public function secondsLeft(): float
    {
        return max(0, $this->end - hrtime(true) / 1e9);
    }

    public function hasPassed(): bool
    {
        return $this->secondsLeft() <= 0;
    }
}
