<?php

declare(strict_types=1);

namespace RmbPeer;

/** A `Caller` that can also cancel its messages, as `Client` and `FakeClient` can. */
interface Canceller extends Caller
{
    /** @return list<CancelResult> */
    public function cancel(string $uid, float $timeout = 5): array;

    public function cancelKey(string $site, string $key, float $timeout = 5, bool $inOrder = false): CancelResult;
}
