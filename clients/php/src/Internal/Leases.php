<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use InvalidArgumentException;

/** @internal A worker's leases, one for each command, with one heartbeat. The commands take turns. */
final class Leases
{
    private const WAIT_SECONDS_MAX = 2;
    private const POLL_SECONDS = 0.2;
    private const CLOCK_SECONDS = 60;

    /** How many seconds this machine's clock is ahead of the gateway's. */
    public float $clockAhead = 0;
    /** @var list<Lease> */
    private readonly array $leases;
    /** Only these two leases can hold a request: the next to take one, and the last that did. */
    private int $turn = 0;
    private int $latest = 0;
    private ?Deadline $nextClock = null;

    /** @param array<Command> $commands */
    public function __construct(private readonly Connection $connection, array $commands, private readonly int $seconds)
    {
        if ($seconds < 1 || $seconds > 86400) {
            throw new InvalidArgumentException('the lease must be 1 to 86400 seconds');
        }
        $worker = bin2hex(random_bytes(16));
        $leaseOf = fn (Command $command) => new Lease($connection, $worker, $command, $seconds);
        $this->leases = array_map($leaseOf, array_values($commands));
    }

    /** The lease of the request that `take` has returned. */
    public function current(): Lease
    {
        return $this->leases[$this->latest];
    }

    /** Return a request, or else '' after a brief wait for one, which the next `take` returns. */
    public function take(): string
    {
        $this->readClock();
        for ($left = count($this->leases); $left > 0; $left--) {
            $index = $this->turn;
            $request = $this->leases[$index]->take();
            $this->turn = ($index + 1) % count($this->leases);
            if ($request !== '') {
                $this->latest = $index;
                return $request;
            }
        }
        $this->wait();
        return '';
    }

    /** Give back a request that has not started, and end the heartbeat. */
    public function leave(): void
    {
        foreach (array_unique([$this->latest, $this->turn]) as $index) {
            $this->leases[$index]->leave();
        }
        $this->connection->close();
    }

    /** Redis can move from only one list in a wait. So wait for the latest command, and poll all others at once. */
    private function wait(): void
    {
        $this->turn = $this->latest;
        $end = new Deadline(min(self::WAIT_SECONDS_MAX, $this->seconds / 3));
        $others = array_diff(array_column($this->leases, 'queue'), [$this->current()->queue]);
        do {
            $hasRequest = $this->current()->wait($others ? self::POLL_SECONDS : $end->secondsLeft());
        } while (!$hasRequest && $others && !$end->hasPassed() && !$this->connection->command('EXISTS', ...$others));
    }

    private function readClock(): void
    {
        if ($this->nextClock?->hasPassed() ?? true) {
            $before = microtime(true);
            $gateway = $this->connection->step($this->current()->key, 'clock') - 1.5; // it adds one to two seconds
            $ahead = min(max($gateway, $before), microtime(true)) - $gateway; // a slow reply is no difference
            $this->clockAhead = $gateway > 0 && abs($ahead) > 2 ? $ahead : 0;
            $this->nextClock = new Deadline(self::CLOCK_SECONDS);
        }
    }
}
