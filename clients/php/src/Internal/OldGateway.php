<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RmbPeer\RmbError;

/** @internal The error for a gateway that is too old for this library. */
final class OldGateway
{
    private const LACKS_FEATURE = '~^malformed (request: (as an object, `one_way` must have|`json` is missing)'
        . "|cancellation: give the request's `uid`, or its `ref` and `ret`$)~";

    /** Whether this is how a gateway rejects an option or a cancellation that it does not know. */
    public static function lacksFeature(?string $text): bool
    {
        return preg_match(self::LACKS_FEATURE, $text ?? '') === 1;
    }

    public static function error(): RmbError
    {
        $message = 'the gateway is too old for this library: upgrade it to 0.12.0';
        return new RmbError(RmbError::GATEWAY_TOO_OLD, $message, mayHaveRun: false);
    }
}
