<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RmbPeer\RmbError;

/** @internal The copy of a message's file, in the directory in which the gateway takes files. */
final class FileCopy
{
    public const KEY = 'rmb:files-out';
    public const NO_FILES = 'no gateway that takes files has run on this Redis: start it, or upgrade it to 0.11.0. '
        . 'With your own Redis, or as root in a home directory, also set `files`';
    public const NO_RIGHT = 'this Redis user may not read ' . self::KEY
        . ': upgrade the gateway to 0.11.0, or allow the user that key';

    private const NO_ACCESS = "set the gateway's `files` to a directory with this user's group and mode 2750, "
        . 'and restart the gateway. A container must mount it at the same path';
    private const CHECKED_BYTES_PER_SECOND = 10_000_000;
    private const STEP_BYTES = 1 << 20;
    private const RESERVE_BYTES_MAX = 4 * 2 ** 30;

    public readonly string $name;
    /** The time in which a slow gateway hashes and syncs the file. A timeout grows by it. */
    public readonly int $checkSeconds;
    private readonly string $path;

    /** @throws RmbError and then leaves nothing */
    public function __construct(string $source, private readonly string $directory)
    {
        $this->name = bin2hex(random_bytes(16));
        $this->path = "$directory/$this->name";
        $input = self::open($source);
        ['size' => $size, 'mtime' => $time] = fstat($input);
        $this->checkSeconds = intdiv($size, self::CHECKED_BYTES_PER_SECOND);
        $isWritten = false;
        try {
            $this->write($input, $size);
            ['size' => $sizeAfter, 'mtime' => $timeAfter] = fstat($input);
            if ($sizeAfter !== $size || $timeAfter !== $time) {
                $advice = 'finish the file first, or send a copy of it';
                throw self::notSent(400, "$source has changed while it was copied: $advice");
            }
            $isWritten = true;
        } finally {
            if (!$isWritten) {
                $this->delete();
            }
        }
    }

    /** @return resource a file that is to be sent */
    private static function open(string $file): mixed
    {
        clearstatcache();
        if (file_exists($file) && !is_file($file)) {
            $advice = 'write its content to one, or pack it into an archive';
            throw self::notSent(400, "$file is not a regular file: $advice");
        }
        $input = is_file($file) ? @fopen($file, 'rb') : false;
        return $input ?: throw self::notSent(400, "cannot read the file $file: check its path and its permissions");
    }

    /** For a fake: return what a file has at present, because the caller may then delete it. */
    public static function contentOf(?string $file): ?string
    {
        return $file === null ? null : stream_get_contents(self::open($file));
    }

    public static function notSent(int $code, string $reason): RmbError
    {
        return new RmbError($code, "the message was not sent: $reason", mayHaveRun: false);
    }

    public function delete(): void
    {
        @unlink($this->path);
    }

    private function write(mixed $input, int $size): void
    {
        $output = @fopen($this->path, 'xb');
        // The gateway may be another user. The directory keeps the rest out.
        if (!$output || !@chmod($this->path, 0644)) {
            throw self::notSent(403, "cannot write to $this->directory: " . self::NO_ACCESS);
        }
        while (!feof($input)) {
            $this->checkRoom($size); // other programs write too
            $chunk = @fread($input, self::STEP_BYTES);
            if ($chunk === false) {
                throw self::notSent(400, 'cannot read the file to its end');
            }
            if (@fwrite($output, $chunk) !== strlen($chunk)) {
                throw $this->noRoom();
            }
            $size = max(0, $size - strlen($chunk));
        }
    }

    /** Reject what the gateway would reject, before the copy takes the room that Redis needs. */
    private function checkRoom(int $size): void
    {
        if (!function_exists('disk_total_space') || !function_exists('disk_free_space')) {
            return; // some hosts disable them
        }
        $total = disk_total_space($this->directory);
        if (!$total) {
            return; // some network shares report no size
        }
        $reserve = min($total / 10, self::RESERVE_BYTES_MAX);
        $sizeMax = (int) (($total - $reserve) / 2);
        if ($size > $sizeMax) {
            $limit = "the disk of $this->directory takes files of at most $sizeMax bytes";
            throw self::notSent(507, "$limit: set the gateway's `files` to a directory on a larger disk");
        }
        if ($size > disk_free_space($this->directory) - $reserve) {
            throw $this->noRoom();
        }
    }

    private function noRoom(): RmbError
    {
        $advice = 'free some, or send it again later';
        return self::notSent(429, "the disk of $this->directory has no room for the file: $advice");
    }
}
