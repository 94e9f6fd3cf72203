<?php

declare(strict_types=1);

namespace RmbPeer;

use InvalidArgumentException;
use RuntimeException;

/** Throw this in a handler to get the request again: after `delay` seconds, or else after growing pauses. */
class RetryLater extends RuntimeException
{
    public function __construct(string $reason, public readonly ?float $delay = null)
    {
        if ($delay !== null && (!is_finite($delay) || $delay < 0)) {
            throw new InvalidArgumentException('the delay must be 0 or more seconds');
        }
        parent::__construct($reason);
    }
}
