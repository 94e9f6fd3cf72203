<?php

declare(strict_types=1);

namespace RmbPeer;

use DateTimeInterface;

/** A `Superseder` that can also send files, as `Client` and `FakeClient` can. */
interface FileSender extends Superseder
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
        ?string $file = null,
    ): Receipt;
}
