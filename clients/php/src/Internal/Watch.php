<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Closure;
use DateTimeImmutable;
use RmbPeer\Interrupted;
use RmbPeer\Job;

/** @internal Renews the lease of a running job, and knows its signal. It runs only when the handler or an alarm asks. */
final class Watch
{
    public bool $hasTimedOut = false;
    public bool $isAbandoned = false;
    private bool $mayInterrupt = false;
    private ?float $signalledAt = null;
    private ?float $timedOutAt = null;
    private readonly float $deadline;
    private Deadline $nextStep;

    /** @param Closure(Closure): mixed $attempt runs a step, and returns false if it fails */
    public function __construct(
        private readonly Lease $lease,
        private readonly array $fields,
        float $clockAhead,
        private readonly Closure $attempt,
        private readonly Stop $stop,
    ) {
        $receivedBy = ($fields['received'] ?? $fields['now'] ?? time()) + 1; // the gateway rounds down
        $life = $fields['exp'] ?? 300;
        $deadline = $receivedBy + $life + $clockAhead;
        $isLate = $deadline <= microtime(true); // a retried dead letter
        $this->deadline = $isLate ? microtime(true) + $life + 1 : $deadline;
        $this->nextStep = new Deadline(min(1, $lease->seconds / 3));
    }

    public function job(): Job
    {
        return new Job(
            $this->fields['src_name'] ?? $this->fields['src'],
            $this->fields['ref'],
            $this->fields['attempt'] ?? 1,
            $this->fields['key'] ?? null,
            $this->poll(...),
            new DateTimeImmutable(sprintf('@%.3F', $this->deadline)),
            $this->fields['traceparent'] ?? null,
            $this->isCancelled(...),
            $this->fields['src'],
            $this->fields['file']['path'] ?? null,
        );
    }

    /** Whether the outcome is error 504, whatever the handler does. */
    public function isOverruled(): bool
    {
        return $this->isAbandoned || ($this->hasTimedOut && !$this->lease->command->retryTimeouts);
    }

    /** At the timeout, interrupt the handler, after `respond` if that is final. If it goes on, keep watching it. */
    public function ring(Closure $respond): void
    {
        if ($this->hasTimedOut) {
            $this->poll();
            return;
        }
        $this->hasTimedOut = true;
        $this->mayInterrupt = true;
        $this->timedOutAt = microtime(true);
        $this->signalledAt ??= $this->timedOutAt;
        if ($this->isOverruled()) {
            ($this->attempt)($respond);
        }
        throw new Interrupted('the timeout has ended');
    }

    private function isCancelled(): bool
    {
        $this->mayInterrupt = true;
        $this->poll();
        return $this->signalledAt !== null;
    }

    private function poll(): void
    {
        $now = microtime(true);
        $this->signalledAt ??= $now >= $this->deadline && empty($this->fields['one_way']) ? $now : null;
        if (!$this->nextStep->hasPassed()) {
            return;
        }
        $this->nextStep = new Deadline(INF); // an alarm must not begin a step within this one
        try {
            $late = (int) ($now - ($this->signalledAt ?? $now));
            if (($this->attempt)(fn () => $this->lease->watch($this->fields['src'], $this->fields['ref'], $late))) {
                $this->signalledAt ??= $now;
            }
        } finally {
            $this->nextStep = new Deadline(min(1, $this->lease->seconds / 3));
        }
        $this->stop->watch($this->fields['ref']);
        if ($this->mayInterrupt && $this->stop->isGraceOver($this->signalledAt, $this->timedOutAt)) {
            $this->hasTimedOut = true;
            $this->isAbandoned = true;
            throw new Interrupted('the stop grace has ended');
        }
    }
}
