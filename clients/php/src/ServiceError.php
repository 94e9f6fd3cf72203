<?php

declare(strict_types=1);

namespace RmbPeer;

use RuntimeException;

/** Throw this in a handler to give the caller an error with your own code. */
class ServiceError extends RuntimeException
{
    public function __construct(int $code, string $message)
    {
        parent::__construct($message, $code);
    }
}
