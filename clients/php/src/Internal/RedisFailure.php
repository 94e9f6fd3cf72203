<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RedisException;

/** @internal An error reply, whose first word is in `reply`, or else a failed connection. */
final class RedisFailure extends RedisException
{
    public function __construct(string $message, public readonly ?string $reply = null)
    {
        parent::__construct($message);
    }

    public function rejectsLogin(): bool
    {
        return in_array($this->reply, ['WRONGPASS', 'NOAUTH', 'NOPERM'], true);
    }
}
