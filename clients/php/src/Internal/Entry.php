<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Generator;
use InvalidArgumentException;
use RmbPeer\Payload;
use RmbPeer\RmbError;

/** @internal The JSON entries of the Redis API. No I/O. */
final class Entry
{
    private const FLAGS = JSON_THROW_ON_ERROR | JSON_PRESERVE_ZERO_FRACTION
        | JSON_UNESCAPED_SLASHES | JSON_UNESCAPED_UNICODE;

    public static function encode(array $fields, mixed $payload): string
    {
        $body = $payload instanceof Payload
            ? ['ver' => 1, 'now' => 0, 'dat' => base64_encode($payload->bytes), 'shm' => $payload->contentType]
            : ['json' => self::checked($payload)];
        return json_encode($fields + $body, self::FLAGS);
    }

    public static function json(mixed $value): string
    {
        return json_encode(self::checked($value), self::FLAGS);
    }

    public static function encodeError(array $fields, int $code, string $message): string
    {
        $fields['err'] = ['code' => $code, 'message' => $message];
        return json_encode($fields, self::FLAGS | JSON_INVALID_UTF8_SUBSTITUTE);
    }

    /** Leaves out `json`, the last key: PHP rejects some valid JSON, and `dat` has the same payload. */
    public static function decode(string $entry): array
    {
        $head = strstr($entry, ',"json":', before_needle: true);
        return json_decode($head === false ? $entry : $head . '}', true, flags: JSON_THROW_ON_ERROR);
    }

    public static function payload(array $fields): Payload
    {
        return new Payload(base64_decode($fields['dat']), $fields['shm'] ?? null);
    }

    public static function error(array $response): ?RmbError
    {
        if (!isset($response['err'])) {
            return null;
        }
        $explanation = isset($response['explanation']) ? ": {$response['explanation']}" : '';
        $message = $response['err']['message'] . $explanation;
        $uid = $response['uid'] ?? (preg_match('~`rmb-peer where (\S+)`$~', $explanation, $found) ? $found[1] : null);
        return new RmbError($response['err']['code'], $message, mayHaveRun: empty($response['not_run']), uid: $uid);
    }

    private static function checked(mixed $value): mixed
    {
        if ($value instanceof Generator) {
            throw new InvalidArgumentException('a generator would be empty as JSON: use iterator_to_array()');
        }
        return $value;
    }
}
