<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Closure;
use InvalidArgumentException;
use LogicException;
use Throwable;

/** @internal A handler and its options, as `Worker::add` describes them. No I/O. */
final class Command
{
    public function __construct(
        public readonly string $name,
        public readonly Closure $handler,
        public readonly ?int $timeout,
        private readonly array|Closure $retryOn,
        public readonly ?int $maxAttempts,
        public readonly bool $retryTimeouts,
    ) {
        if ($name === '' || preg_match('~^(system|backlog)\.~', $name)) {
            throw new InvalidArgumentException('the command must not be empty, or begin with system. or backlog.');
        }
        if (min($timeout ?? 1, $maxAttempts ?? 1) < 1) {
            throw new InvalidArgumentException('timeout and maxAttempts must be at least 1, or null for no limit');
        }
        if ($timeout !== null && !function_exists('pcntl_alarm')) {
            throw new LogicException('a timeout needs the PHP extension pcntl');
        }
        foreach (is_array($retryOn) ? $retryOn : [] as $class) {
            if (!class_exists($class) && !interface_exists($class)) {
                throw new InvalidArgumentException("retryOn names the unknown class $class: check its namespace");
            }
        }
    }

    public function retries(Throwable $error): bool
    {
        return (bool) (is_array($this->retryOn)
            ? array_filter($this->retryOn, fn (string $class) => $error instanceof $class)
            : ($this->retryOn)($error));
    }
}
