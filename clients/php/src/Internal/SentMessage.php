<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use DateTimeInterface;
use RmbPeer\Payload;
use RmbPeer\RmbError;
use RmbPeer\Row;

/** @internal A durable message of a fake client, made from the arguments of `send`. */
final class SentMessage
{
    private const KEEP_MAX = 30 * 86400;

    public readonly string $uid;
    /** Its Unix time, or 0. */
    public readonly int $due;
    public readonly bool $isBeyondKeep;
    /** The content of its file. */
    public readonly ?string $content;
    public string $state;
    private int $since;
    private string $why;

    /** @throws RmbError if it is malformed */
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
        public readonly bool $supersede = false,
        ?string $file = null,
    ) {
        $this->content = FileCopy::contentOf($file);
        $this->uid = bin2hex(random_bytes(16));
        $this->due = $notBefore?->getTimestamp() ?? 0;
        $this->isBeyondKeep = $this->due > microtime(true) + $keep;
        $this->setState('scheduled');
        if ($keep > self::KEEP_MAX) {
            throw new RmbError(400, 'keep must be within 30 days', mayHaveRun: false);
        }
        if ($replace && $key === null) {
            throw new RmbError(400, 'replace needs a key', mayHaveRun: false);
        }
        if ($supersede && ($replace || $key === null)) {
            throw new RmbError(400, 'supersede needs a key, and excludes replace', mayHaveRun: false);
        }
    }

    public function setState(string $state, string $why = ''): void
    {
        [$this->state, $this->since, $this->why] = [$state, time(), $why];
    }

    public function row(string $workIfCancelled = ''): Row
    {
        return Query::row([
            'site' => $this->site,
            'state' => $this->state,
            'since' => $this->since,
            'why' => $this->why,
            'work' => ['failed' => 'failed', 'cancelled' => $workIfCancelled][$this->state] ?? '',
            'key' => (string) $this->key,
            'uid' => $this->uid,
            'command' => $this->command,
            'due' => $this->due,
        ]);
    }

    public function repeats(self $first): bool
    {
        return !$this->replace || ($first->replace && $this->equals($first));
    }

    public function repeatsVersion(?self $last): bool
    {
        return $last?->supersede && $last->state !== 'failed' && $this->equals($last);
    }

    private function equals(self $other): bool
    {
        $isSamePayload = $other->payload->bytes === $this->payload->bytes && $other->content === $this->content;
        return $isSamePayload && $other->command === $this->command && $other->due === $this->due;
    }
}
