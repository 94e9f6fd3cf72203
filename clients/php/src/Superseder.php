<?php

declare(strict_types=1);

namespace RmbPeer;

use DateTimeInterface;

/** A `Canceller` that can also supersede messages and cancel them in order, as `Client` and `FakeClient` can. */
interface Superseder extends Canceller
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
        bool $supersede = false,
    ): Receipt;

    public function cancelKey(string $site, string $key, float $timeout = 5, bool $inOrder = false): CancelResult;
}
