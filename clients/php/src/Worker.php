<?php

declare(strict_types=1);

namespace RmbPeer;

use Closure;
use Generator;
use LogicException;
use RmbPeer\Internal\Connection;
use RmbPeer\Internal\Deadline;
use RmbPeer\Internal\Entry;
use RmbPeer\Internal\Lease;
use RmbPeer\Internal\RedisFailure;
use RmbPeer\Internal\RedisUrl;
use SensitiveParameter;
use Throwable;

/** Serves a command, one request at a time. If the process dies, its request runs again when the lease ends. */
final class Worker
{
    private const STOP_SECONDS = 20;

    private readonly RedisUrl $url;
    private bool $stopping = false;
    private bool $watchesSignals = false;
    private bool $hasConnected = false;
    private ?string $lastFailure = null;
    private ?Deadline $nextRenewal = null;

    /**
     * @param ?string $url from `rmb-peer app add`, by default in RMB_REDIS
     * @param int $lease seconds; choose more than your longest job, or call `Job::renew`
     * @param ?Closure(Throwable): void $onError gets the errors of handlers and of Redis, instead of `error_log`
     */
    public function __construct(
        #[SensitiveParameter] ?string $url = null,
        private readonly int $lease = 120,
        private readonly ?Closure $onError = null,
    ) {
        $this->url = new RedisUrl($url);
    }

    /**
     * Handle requests until `stop`.
     *
     * @param callable(Payload, Job): mixed $handler returns a `Payload`, or any value for `json_encode`
     * @throws RmbError at the start for a rejected login or an old gateway; at the stop for an unsent response
     */
    public function serve(string $command, callable $handler): void
    {
        $lease = new Lease(new Connection($this->url), $command, $this->lease);
        $request = '';
        while (!$this->isStopping()) {
            $request = $request === '' ? $this->take($lease) : $this->handle($lease, $request, $handler);
        }
        $this->attempt(fn () => $lease->leave());
    }

    /** Let `serve` return after the current job. */
    public function stop(): void
    {
        $this->stopping = true;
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
        $this->watchesSignals = true;
    }

    private function take(Lease $lease): string
    {
        $request = $this->attempt(fn () => $lease->take());
        if ($request === false) {
            sleep(1);
        }
        return (string) $request;
    }

    /** Run the handler and send its outcome. Return the next request, or ''. */
    private function handle(Lease $lease, string $request, callable $handler): string
    {
        $address = [];
        try {
            $fields = Entry::decode($request);
            $address = ['ref' => $fields['ref'], 'dst' => $fields['src']];
            $result = $handler(Entry::payload($fields), $this->job($lease, $fields));
            $isDiscarded = !empty($fields['one_way']) && !$result instanceof Generator; // which has not run yet
            $response = Entry::encode($address, $isDiscarded ? new Payload() : $result);
        } catch (RetryLater $retry) {
            $response = Entry::encodeError($address, RmbError::UNAVAILABLE, $retry->getMessage());
            return $this->deliver(fn () => $lease->retry($request, $response, $retry->delay));
        } catch (ServiceError $error) {
            $response = Entry::encodeError($address, $error->getCode(), $error->getMessage());
        } catch (Throwable $error) {
            $this->report($error, "the handler failed: $error");
            // Errors travel unencrypted, so the exception's message stays in the log.
            $response = Entry::encodeError($address, 500, 'the service failed: ' . get_debug_type($error));
        }
        return $this->deliver(fn () => $lease->finish($request, $response, !$this->isStopping()));
    }

    private function job(Lease $lease, array $fields): Job
    {
        $renewal = function () use ($lease): void {
            if ($this->nextRenewal?->hasPassed() ?? true) {
                $this->attempt(fn () => $lease->renew());
                $this->nextRenewal = new Deadline(1);
            }
        };
        $caller = $fields['src_name'] ?? $fields['src'];
        return new Job($caller, $fields['ref'], $fields['attempt'] ?? 1, $fields['key'] ?? null, $renewal);
    }

    /** Repeat the step that sends an outcome until it succeeds. */
    private function deliver(Closure $step): string
    {
        $deadline = null;
        while (($next = $this->attempt($step)) === false) {
            $deadline ??= $this->isStopping() ? new Deadline(self::STOP_SECONDS) : null;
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
        $this->onError ? ($this->onError)($error) : error_log("rmb-peer: $line");
    }

    private function isStopping(): bool
    {
        if ($this->watchesSignals) {
            pcntl_signal_dispatch();
        }
        return $this->stopping;
    }
}
