<?php

declare(strict_types=1);

namespace RmbPeer;

use RmbPeer\Internal\Entry;

/** The bytes of a request or result. Create one to send text or bytes instead of JSON. */
final class Payload
{
    public function __construct(
        public readonly string $bytes = '',
        public readonly ?string $contentType = 'application/octet-stream',
    ) {
    }

    /** Return a value as it arrives: as JSON, unless it is a `Payload`. */
    public static function of(mixed $value): self
    {
        return $value instanceof self ? $value : new self(Entry::json($value), 'application/json');
    }

    /**
     * Decode the payload. An empty one gives null.
     *
     * @throws \JsonException
     */
    public function json(bool $associative = true): mixed
    {
        return $this->bytes === '' ? null : json_decode($this->bytes, $associative, flags: JSON_THROW_ON_ERROR);
    }
}
