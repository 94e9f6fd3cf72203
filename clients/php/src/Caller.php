<?php

declare(strict_types=1);

namespace RmbPeer;

use Closure;
use DateTimeInterface;

/** The methods of `Client` that send. Code that takes this type can get a `FakeClient` in a test. */
interface Caller
{
    public function call(
        string $site,
        string $command,
        mixed $payload = null,
        float $timeout = 30,
        bool $failFast = false,
        bool $needWorker = false,
        ?Closure $cancelled = null,
        bool $explainTimeout = false,
        ?string $traceparent = null,
    ): Payload;

    /** @return list<Outcome> */
    public function callMany(
        array|string $sites,
        string $command,
        mixed $payload = null,
        float $timeout = 30,
        bool $failFast = false,
        bool $needWorker = false,
        ?Closure $cancelled = null,
        bool $explainTimeout = false,
        ?string $traceparent = null,
    ): array;

    public function send(
        string $site,
        string $command,
        mixed $payload = null,
        int $keep = 7 * 86400,
        ?string $key = null,
        ?string $orderingKey = null,
        float $timeout = 30,
        ?string $traceparent = null,
        ?DateTimeInterface $notBefore = null,
        bool $replace = false,
        bool $supersede = false,
        ?string $file = null,
    ): Receipt;
}
