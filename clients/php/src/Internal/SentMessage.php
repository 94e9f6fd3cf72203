<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use DateTimeInterface;
use RmbPeer\Payload;
use RmbPeer\RmbError;

/** @internal A durable message of a fake client, made from the arguments of `send`. No I/O. */
final class SentMessage
{
    private const KEEP_MAX = 30 * 86400;

    public readonly string $uid;
    /** Its Unix time, or 0. */
    public readonly int $due;

    /** @throws RmbError if the sender's gateway would reject it */
    public function __construct(
        public readonly string $site,
        public readonly string $command,
        public readonly Payload $payload,
        int $keep = 7 * 86400,
        public readonly ?string $key = null,
        public readonly ?string $orderingKey = null,
        public readonly float $timeout = 30,
        public readonly ?string $traceparent = null,
        ?DateTimeInterface $notBefore = null,
        public readonly bool $replace = false,
    ) {
        $this->uid = bin2hex(random_bytes(16));
        $this->due = $notBefore?->getTimestamp() ?? 0;
        if ($keep > self::KEEP_MAX || $this->due > microtime(true) + $keep) {
            throw new RmbError(400, 'notBefore must be within keep, and keep within 30 days', mayHaveRun: false);
        }
        if ($replace && $key === null) {
            throw new RmbError(400, 'replace needs a key', mayHaveRun: false);
        }
    }

    public function repeats(self $first): bool
    {
        $isSame = $first->payload->bytes === $this->payload->bytes && $first->due === $this->due;
        return !$this->replace || ($first->replace && $isSame);
    }
}
