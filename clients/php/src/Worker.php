<?php

declare(strict_types=1);

namespace RmbPeer;

use Closure;
use InvalidArgumentException;
use LogicException;
use RmbPeer\Internal\Command;
use RmbPeer\Internal\Connection;
use RmbPeer\Internal\Deadline;
use RmbPeer\Internal\Handling;
use RmbPeer\Internal\Leases;
use RmbPeer\Internal\RedisFailure;
use RmbPeer\Internal\RedisUrl;
use RmbPeer\Internal\Renewer;
use RmbPeer\Internal\Stop;
use RmbPeer\Internal\Watch;
use SensitiveParameter;
use Throwable;

/** Serves commands, one request at a time. If the process dies, its request runs again when the lease ends. */
final class Worker
{
    private const STOP_SECONDS = 20;

    private readonly RedisUrl $url;
    /** @var array<string, Command> */
    private array $commands = [];
    private readonly Stop $stop;
    private bool $hasConnected = false;
    private ?string $lastFailure = null;

    /**
     * @param ?string $url from `rmb-peer app add`, by default in RMB_REDIS
     * @param int $lease seconds after the worker's death at which its request runs again
     * @param ?Closure(Throwable): void $onError gets the errors of handlers and of Redis, instead of `error_log`
     * @param ?float $stopGrace seconds that a stop waits for a cancelled or timed-out handler; can be INF.
     *     By default, a stop interrupts only a handler whose timeout has ended, after 25 seconds
     */
    public function __construct(
        #[SensitiveParameter] ?string $url = null,
        private readonly int $lease = 120,
        private readonly ?Closure $onError = null,
        ?float $stopGrace = null,
    ) {
        $this->url = new RedisUrl($url);
        $this->stop = new Stop($stopGrace);
    }

    /**
     * Add a command for `run`.
     *
     * @param callable(Payload, Job): mixed $handler returns a `Payload`, or any value for `json_encode`
     * @param ?int $timeout seconds after which the caller gets error 504, and the handler `Interrupted`; needs pcntl
     * @param list<class-string>|Closure(Throwable): bool $retryOn the errors that count as `RetryLater`
     * @param ?int $maxAttempts the attempt at which a retried error is final
     * @param bool $retryTimeouts the timeout only interrupts the handler. If it then throws, the request is retried.
     *     If it returns, that is the result
     */
    public function add(
        string $command,
        callable $handler,
        ?int $timeout = null,
        array|Closure $retryOn = [],
        ?int $maxAttempts = null,
        bool $retryTimeouts = false,
    ): self {
        if (isset($this->commands[$command])) {
            throw new InvalidArgumentException("the command $command already has a handler");
        }
        $this->commands[$command] =
            new Command($command, $handler(...), $timeout, $retryOn, $maxAttempts, $retryTimeouts);
        return $this;
    }

    /**
     * Handle requests until `stop`. The commands take turns.
     *
     * @throws RmbError at the start for a rejected login or an old gateway; at the stop for an unsent response
     */
    public function run(): void
    {
        $commands = $this->commands ?: throw new LogicException('add a command before you run the worker');
        $leases = new Leases(new Connection($this->url, $this->lease), $commands, $this->lease);
        $renewer = new Renewer($this->url, $leases->current(), $this->report(...));
        $request = '';
        while (!$this->stop->hasBegun()) {
            $renewer->keepRunning();
            $request = $request === '' ? $this->take($leases) : $this->handle($leases, $request);
        }
        $renewer->stop();
        $this->attempt(fn () => $leases->leave());
    }

    /** Do `add` and `run`. */
    public function serve(
        string $command,
        callable $handler,
        ?int $timeout = null,
        array|Closure $retryOn = [],
        ?int $maxAttempts = null,
        bool $retryTimeouts = false,
    ): void {
        $this->add($command, $handler, $timeout, $retryOn, $maxAttempts, $retryTimeouts);
        try {
            $this->run();
        } finally {
            unset($this->commands[$command]); // a program may call this again after an error
        }
    }

    /** Let `run` or `serve` return after the current job. */
    public function stop(): void
    {
        $this->stop->begin();
    }

    /** Stop on SIGTERM and SIGINT. This replaces the process's handlers for them, and turns off asynchronous signals. */
    public function stopOnSignals(): void
    {
        if (!function_exists('pcntl_signal')) {
            throw new LogicException('stopOnSignals needs the PHP extension pcntl');
        }
        // PHP drops an asynchronous signal that arrives during a function that then throws, such as a failing query.
        pcntl_async_signals(false);
        pcntl_signal(SIGTERM, fn () => $this->stop());
        pcntl_signal(SIGINT, fn () => $this->stop());
        $this->stop->signals = [SIGTERM, SIGINT];
    }

    private function take(Leases $leases): string
    {
        $request = $this->attempt(fn () => $leases->take());
        if ($request === false) {
            sleep(1);
        }
        return (string) $request;
    }

    /** Run the handler and send its outcome. Return the next request, or ''. */
    private function handle(Leases $leases, string $request): string
    {
        $lease = $leases->current();
        $handling = new Handling($lease, $request, $this->report(...));
        $watchOf = fn (array $fields) =>
            new Watch($lease, $fields, $leases->clockAhead, $this->attempt(...), $this->stop);
        $response = $handling->response($watchOf, $this->stop->signals);
        if ($handling->retry) {
            return $this->deliver(fn () => $lease->retry($request, $response, $handling->retry->delay));
        }
        $hasNextTurn = count($this->commands) === 1;
        return $this->deliver(fn () => $lease->finish($request, $response, $hasNextTurn && !$this->stop->hasBegun()));
    }

    /** Repeat the step that sends an outcome until it succeeds. */
    private function deliver(Closure $step): string
    {
        $deadline = null;
        while (($next = $this->attempt($step)) === false) {
            $deadline ??= $this->stop->hasBegun() ? new Deadline(self::STOP_SECONDS) : null;
            if ($deadline?->hasPassed()) {
                $message = "stopped with an unsent response, so its request may run again: $this->lastFailure";
                throw new RmbError(RmbError::UNAVAILABLE, $message, mayHaveRun: true);
            }
            usleep(500_000);
        }
        return (string) $next;
    }

    /** Return the result of a step, or report its failure and return false. */
    private function attempt(Closure $step): mixed
    {
        try {
            $result = $step();
        } catch (RedisFailure | RmbError $failure) {
            $this->failIfMisconfigured($failure);
            if ($failure->getMessage() !== $this->lastFailure) {
                $this->lastFailure = $failure->getMessage();
                $this->report($failure, "cannot use Redis: $this->lastFailure");
            }
            return false;
        }
        $this->hasConnected = true;
        $this->lastFailure = null;
        return $result;
    }

    private function failIfMisconfigured(RedisFailure|RmbError $failure): void
    {
        if ($this->hasConnected) {
            return;
        }
        if ($failure instanceof RmbError) {
            throw $failure;
        }
        if ($failure->rejectsLogin()) {
            $message = "Redis rejected the login; check the URL: {$failure->getMessage()}";
            throw new RmbError(RmbError::UNAVAILABLE, $message, mayHaveRun: false);
        }
    }

    private function report(Throwable $error, string $line): void
    {
        $this->onError ? ($this->onError)($error) : error_log('rmb-peer: ' . self::logText($line));
    }

    /** An error may quote a caller's text, so further lines are indented, and control characters are escaped. */
    private static function logText(string $text): string
    {
        $controls = '/[\x00-\x08\x0b-\x1f\x7f]|\xc2[\x80-\x9f]|\xe2\x80[\xa8-\xae]|\xe2\x81[\xa6-\xa9]/'; // as UTF-8
        $escaped = preg_replace_callback($controls, fn (array $found) => addcslashes($found[0], "\0..\377"), $text);
        return str_replace("\n", "\n  ", $escaped);
    }
}
