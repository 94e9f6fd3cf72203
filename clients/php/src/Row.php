<?php

declare(strict_types=1);

namespace RmbPeer;

use DateTimeImmutable;

/** The state of a one-way message at one site. A text that does not apply is empty. */
final class Row
{
    /**
     * @param string $site its name, or else its twin id
     * @param string $state 'waiting', 'scheduled', 'delivered', 'failed', 'handled' or 'cancelled'
     * @param ?DateTimeImmutable $since when it got into that state, if that is known
     * @param string $why the reason, for people
     * @param string $work 'not run', 'failed' or 'may be done', if it has failed or is cancelled
     * @param ?DateTimeImmutable $due the time for which it is scheduled
     */
    public function __construct(
        public readonly string $site,
        public readonly string $state,
        public readonly ?DateTimeImmutable $since = null,
        public readonly string $why = '',
        public readonly string $work = '',
        public readonly string $key = '',
        public readonly string $uid = '',
        public readonly string $command = '',
        public readonly ?DateTimeImmutable $due = null,
    ) {
    }
}
