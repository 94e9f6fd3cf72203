<?php

declare(strict_types=1);

namespace RmbPeer;

/** What a cancellation did at one site. A field that is not known is null. */
final class CancelResult
{
    /**
     * @param ?string $site a twin id or a name
     * @param string $outcome 'removed' if no handler will get the message.
     *     The others are 'stopped', 'finished', 'not-found', 'unconfirmed' and 'unknown'
     * @param ?string $detail the reason for 'unconfirmed'
     * @param bool $mayHaveRun false only if the gateway says that no worker has had this
     *     or an earlier version of the key
     */
    public function __construct(
        public readonly ?string $uid,
        public readonly ?string $site,
        public readonly string $outcome,
        public readonly ?string $detail = null,
        public readonly bool $mayHaveRun = true,
    ) {
    }
}
