<?php

declare(strict_types=1);

namespace RmbPeer;

use DateTimeInterface;

/** A `Caller` that can also replace and cancel its messages, as `Client` and `FakeClient` can. */
interface Canceller extends Caller
{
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
    ): Receipt;

    /** @return list<CancelResult> */
    public function cancel(string $uid, float $timeout = 5): array;

    public function cancelKey(string $site, string $key, float $timeout = 5): CancelResult;
}
