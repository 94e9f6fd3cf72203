<?php

declare(strict_types=1);

namespace RmbPeer;

use Iterator;

/** Says where sent messages are, as `Client` and `FakeClient` do. */
interface Tracker
{
    /**
     * Yield the state of this site's one-way messages, with a row for each message and site.
     * A message that moves on meanwhile can have a second row. No row does not mean that a message has not run.
     *
     * @param ?string $key only the latest version with this idempotency key, for each site
     * @param list<string> $states some of 'waiting', 'scheduled', 'delivered', 'failed', 'handled' and 'cancelled'.
     *     The default is the first four, or all for a `$key`
     * @param list<string|int> $sites names or twin ids. The default is all sites
     * @param float $olderThan only the messages that have been in their state for this many seconds
     * @param float $timeout how long to wait for each page of rows
     * @return Iterator<int, Row>
     * @throws RmbError while you iterate
     */
    public function where(
        ?string $key = null,
        array $states = [],
        array $sites = [],
        ?string $command = null,
        float $olderThan = 0,
        float $timeout = 30,
    ): Iterator;
}
