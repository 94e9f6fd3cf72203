<?php

declare(strict_types=1);

namespace RmbPeer;

use Closure;

/** What a handler knows about its request. */
final class Job
{
    /**
     * @param string $caller the verified name of the caller's site, or its id if no name is known
     * @param int $attempt 1, or more after `RetryLater`
     * @param ?string $key the idempotency key of a durable message
     */
    public function __construct(
        public readonly string $caller,
        public readonly string $uid,
        public readonly int $attempt,
        public readonly ?string $key,
        private readonly Closure $renewal,
    ) {
    }

    /** Extend the lease during a long job. Call it as often as you like: it reaches Redis at most once a second. */
    public function renew(): void
    {
        ($this->renewal)();
    }
}
