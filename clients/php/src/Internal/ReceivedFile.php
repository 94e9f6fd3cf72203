<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RmbPeer\RmbError;

/** @internal Checks a message's file. A handler that succeeded without it would lose the file. */
final class ReceivedFile
{
    private const ADVICE = 'retry the dead letter at the sender. If all files fail, first give the worker the group'
        . " of the gateway's directory `files`, and mount that at the same path in a container";

    /** Return the error for a file that cannot be opened, or has another size. */
    public static function error(string $path, int $size): ?RmbError
    {
        $cause = null;
        set_error_handler(function (mixed ...$report) use (&$cause): void {
            $cause ??= $report[1]; // the text of the warning
        });
        try {
            $file = fopen($path, 'rb');
        } finally {
            restore_error_handler();
        }
        if ($file !== false) {
            $found = fstat($file)['size'];
            fclose($file);
            if ($found === $size) {
                return null;
            }
            $cause = "$path has $found bytes instead of $size";
        }
        return new RmbError(415, "the worker cannot read the file ($cause): " . self::ADVICE, mayHaveRun: true);
    }
}
