<?php

declare(strict_types=1);

namespace RmbPeer;

use Closure;
use DateTimeImmutable;

/** What a handler knows about its request. */
final class Job
{
    /** The caller's twin id, with `:session` if it has one. Unlike a name, it never passes to another site. */
    public readonly string $source;

    /**
     * @param string $caller the verified name of the caller's site, or its id if no name is known
     * @param int $attempt 1, or more after a retry
     * @param ?string $key the idempotency key of a durable message
     * @param DateTimeImmutable $deadline when the caller stops waiting, by this machine's clock
     * @param ?string $traceparent the caller's W3C trace context
     * @param ?string $file the path of the message's verified file. It is deleted after the handler has succeeded
     */
    public function __construct(
        public readonly string $caller,
        public readonly string $uid,
        public readonly int $attempt,
        public readonly ?string $key,
        private readonly Closure $renewal,
        public readonly DateTimeImmutable $deadline = new DateTimeImmutable('+30 seconds'),
        public readonly ?string $traceparent = null,
        private readonly ?Closure $cancellation = null,
        ?string $source = null,
        public readonly ?string $file = null,
    ) {
        $this->source = $source ?? $caller;
    }

    /** Make a job for a test of a handler. */
    public static function fake(
        string $caller = 'test',
        int $attempt = 1,
        ?string $key = null,
        ?string $traceparent = null,
        bool $cancelled = false,
        ?string $source = null,
        ?string $file = null,
    ): self {
        $options = ['traceparent' => $traceparent, 'cancellation' => fn () => $cancelled, 'source' => $source];
        return new self($caller, bin2hex(random_bytes(16)), $attempt, $key, fn () => null, ...$options, file: $file);
    }

    /**
     * Whether the caller has cancelled, or a call's deadline or the timeout has passed. It also does what `renew` does.
     *
     * @throws Interrupted if the handler still goes on at the end of the stop grace
     */
    public function isCancelled(): bool
    {
        return $this->cancellation !== null && ($this->cancellation)();
    }

    /** Extend the lease, on a host that forbids `proc_open`. It reaches Redis at most once a second. */
    public function renew(): void
    {
        ($this->renewal)();
    }
}
