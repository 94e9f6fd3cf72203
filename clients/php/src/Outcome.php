<?php

declare(strict_types=1);

namespace RmbPeer;

/** The result or the error from one site. The other is null. */
final class Outcome
{
    public function __construct(
        public readonly string $site,
        public readonly ?Payload $result,
        public readonly ?RmbError $error,
    ) {
    }
}
