<?php

declare(strict_types=1);

namespace RmbPeer;

/** Confirms that your gateway has stored a durable message. */
final class Receipt
{
    public function __construct(public readonly string $uid, public readonly string $stage)
    {
    }
}
