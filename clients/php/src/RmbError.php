<?php

declare(strict_types=1);

namespace RmbPeer;

use RuntimeException;

/** A failed request. `getCode()` has the error code. If `mayHaveRun` is false, it is safe to send the request again. */
final class RmbError extends RuntimeException
{
    public const TIMEOUT = 408;
    public const CANCELLED = 499;
    public const GATEWAY_TOO_OLD = 501;
    public const UNAVAILABLE = 503;

    /** @param ?string $uid the request's id for `rmb-peer where`, if it is known */
    public function __construct(
        int $code,
        string $message,
        public readonly bool $mayHaveRun,
        public readonly ?string $uid = null,
    ) {
        parent::__construct($message, $code);
    }
}
