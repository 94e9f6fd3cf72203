<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Closure;

/** @internal Interrupts PHP code with SIGALRM, and then restores how the process handles signals. */
final class Alarm
{
    /**
     * Return the result of `work`. After `seconds`, and then once a second, run `ring` inside it.
     *
     * @param list<int> $deferred signals to block meanwhile, because PHP can lose an asynchronous one
     */
    public static function during(Closure $work, int $seconds, Closure $ring, array $deferred): mixed
    {
        $isSet = true;
        $formerHandler = pcntl_signal_get_handler(SIGALRM);
        pcntl_signal(SIGALRM, static function () use (&$isSet, $ring): void {
            if ($isSet) {
                pcntl_alarm(1);
                $ring();
            }
        }, restart_syscalls: false);
        pcntl_sigprocmask(SIG_BLOCK, [SIGALRM, ...$deferred], $formerMask);
        pcntl_sigprocmask(SIG_UNBLOCK, [SIGALRM]);
        $wasAsynchronous = pcntl_async_signals(true);
        try {
            try {
                pcntl_alarm($seconds);
                return $work();
            } finally {
                $isSet = false; // `ring` can still throw here, but not below
            }
        } finally {
            pcntl_alarm(0);
            pcntl_async_signals($wasAsynchronous);
            pcntl_signal(SIGALRM, $formerHandler);
            pcntl_sigprocmask(SIG_SETMASK, $formerMask);
        }
    }
}
