<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Closure;
use Generator;
use RmbPeer\Payload;
use RmbPeer\RetryLater;
use RmbPeer\RmbError;
use RmbPeer\ServiceError;
use Throwable;

/** @internal Runs a handler on one request, and turns whatever it does into a response. */
final class Handling
{
    private const TOO_LONG = 'the service took too long';

    /** Set if the request is to be retried, instead of getting the response. */
    public ?RetryLater $retry = null;
    private array $fields = [];
    private array $address = [];

    /** @param Closure(Throwable, string): void $report logs an error */
    public function __construct(
        private readonly Lease $lease,
        private readonly string $request,
        private readonly Closure $report,
    ) {
    }

    /**
     * @param Closure(array): Watch $watchOf makes the watch from the request's fields
     * @param list<int> $stopSignals
     */
    public function response(Closure $watchOf, array $stopSignals): string
    {
        try {
            $this->fields = Entry::decode($this->request);
            $this->address = ['ref' => $this->fields['ref'], 'dst' => $this->fields['src']];
            $file = $this->fields['file'] ?? null;
            if ($file && $unusable = ReceivedFile::error($file['path'], $file['size'])) {
                ($this->report)($unusable, $unusable->getMessage());
                return Entry::encodeError($this->address, $unusable->getCode(), $unusable->getMessage());
            }
            return $this->run($watchOf($this->fields), $stopSignals);
        } catch (Throwable $error) {
            return Entry::encodeError($this->address, 500, $this->reported($error));
        }
    }

    private function run(Watch $watch, array $stopSignals): string
    {
        $command = $this->lease->command;
        $work = fn () => ($command->handler)(Entry::payload($this->fields), $watch->job());
        $respond = fn () => $this->lease->finish($this->request, $this->tooLong(), takeNext: false);
        $ring = fn () => $watch->ring($respond);
        try {
            $result = $command->timeout ? Alarm::during($work, $command->timeout, $ring, $stopSignals) : $work();
        } catch (Throwable $error) {
            return $watch->isOverruled() ? $this->timedOut($watch, $error) : $this->failure($watch, $error);
        }
        if ($watch->isOverruled()) {
            return $this->timedOut($watch, null);
        }
        $isDiscarded = !empty($this->fields['one_way']) && !$result instanceof Generator; // which has not run yet
        return Entry::encode($this->address, $isDiscarded ? new Payload() : $result);
    }

    private function failure(Watch $watch, Throwable $error): string
    {
        if ($error instanceof ServiceError) {
            return Entry::encodeError($this->address, $error->getCode(), $error->getMessage());
        }
        if ($error instanceof RetryLater) {
            return $this->retried(RmbError::UNAVAILABLE, $error);
        }
        if ($watch->hasTimedOut) {
            $this->reportTimeout($watch, $error);
            return $this->retried(504, new RetryLater(self::TOO_LONG));
        }
        $reason = $this->reported($error);
        return $this->lease->command->retries($error)
            ? $this->retried(RmbError::UNAVAILABLE, new RetryLater($reason))
            : Entry::encodeError($this->address, 500, $reason);
    }

    /** Ask for another attempt. If there is none, the caller gets this code. */
    private function retried(int $code, RetryLater $retry): string
    {
        $attempt = $this->fields['attempt'] ?? 1;
        $this->retry = $attempt < ($this->lease->command->maxAttempts ?? INF) ? $retry : null;
        $suffix = $this->retry ? '' : " (not retried: $attempt attempts)";
        return Entry::encodeError($this->address, $code, $retry->getMessage() . $suffix);
    }

    private function timedOut(Watch $watch, ?Throwable $error): string
    {
        $this->reportTimeout($watch, $error);
        return $this->tooLong();
    }

    private function reportTimeout(Watch $watch, ?Throwable $error): void
    {
        $event = $watch->isAbandoned ? 'the stopping worker has abandoned' : 'the timeout has ended for';
        $line = "$event the handler of request {$this->fields['ref']}";
        ($this->report)(new RmbError(504, $line, true, $this->fields['ref']), $error ? "$line: $error" : $line);
    }

    private function tooLong(): string
    {
        return Entry::encodeError($this->address, 504, self::TOO_LONG);
    }

    /** Log an error, and return a text for the caller. Errors can travel unencrypted, so the log keeps the message. */
    private function reported(Throwable $error): string
    {
        ($this->report)($error, "the handler failed: $error");
        return 'the service failed: ' . get_debug_type($error);
    }
}
