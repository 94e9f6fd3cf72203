<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Closure;
use InvalidArgumentException;
use RmbPeer\CancelResult;
use RmbPeer\RmbError;

/** @internal Pushes one request per destination, a cancellation or a query, at most once. Collects the responses. */
final class Exchange
{
    private const REQUESTS = 'msgbus.system.local';
    private const CANCELLATIONS = 'msgbus.system.cancel';
    private const QUERIES = 'msgbus.system.where';
    /** After a first write, Redis runs a script even if it is out of memory. */
    private const PUSH_QUERY = "redis.call('DEL', KEYS[2]) return redis.call('LPUSH', KEYS[1], ARGV[1])";
    private const NO_PAGE = 'the local gateway has not responded: it is stopped, busy, or older than 0.12.0';
    private const IN_FAILOVER = ['READONLY', 'MASTERDOWN', 'LOADING', 'NOREPLICAS'];
    private const REPORT_SECONDS_MAX = 10; // only the gateway's timeout errors name the cause, and silent members
    private const FIRST_START_SECONDS = 3; // a new gateway names its directory just after its Redis has started

    /** Whether Redis may have a request that has neither got its responses nor been withdrawn. */
    public bool $mayBeTaken = false;
    private readonly ReplyList $replies;
    private Deadline $deadline;
    /** @var array<string, string> by `ref`, the requests that still lack a response */
    private array $open = [];
    /** @var array<string, array<string, array>> by `ref` and member */
    private array $responses = [];

    public function __construct(
        private readonly Connection $connection,
        private readonly float $timeout,
        private readonly ?Closure $cancelled = null,
        private readonly bool $waitsForReport = false,
    ) {
        if (!is_finite($timeout) || $timeout <= 0) {
            throw new InvalidArgumentException('the timeout must be more than 0 seconds');
        }
        $this->replies = new ReplyList($connection);
        $this->endIn($timeout);
    }

    /**
     * @param list<string> $destinations distinct sites, or one group
     * @return list<array> one response for each site or member
     */
    public function run(array $destinations, array $fields, mixed $payload): array
    {
        $refs = array_map(fn () => bin2hex(random_bytes(16)), $destinations);
        do {
            $timing = ['now' => $this->waitForGateway(), 'exp' => max(1, (int) ceil($this->deadline->secondsLeft()))];
            foreach (array_combine($refs, $destinations) as $ref => $destination) {
                $address = ['ref' => $ref, 'dst' => $destination, 'ret' => $this->replies->key];
                $this->open[$ref] = Entry::encode($fields + $timing + $address, $payload);
            }
            $entries = array_values($this->open);
        } while (!$this->push(fn () => $this->connection->command('LPUSH', self::REQUESTS, ...$entries)));
        if ($this->waitsForReport) {
            $this->endIn($this->deadline->secondsLeft() + self::REPORT_SECONDS_MAX);
        }
        try {
            $this->waitForReplicas();
            return $this->collect(isCall: !isset($fields['keep']));
        } finally {
            $this->replies->delete();
        }
    }

    /** @return list<string> the `ref` of each request without a response that a gateway may still take */
    public function openRefs(): array
    {
        return $this->mayBeTaken ? array_keys($this->open) : [];
    }

    /** Return the directory in which the gateway takes files. */
    public function outDirectory(): string
    {
        while (true) {
            $this->waitForGateway();
            $firstStart ??= new Deadline(min(self::FIRST_START_SECONDS, $this->deadline->secondsLeft()));
            try {
                $directory = $this->connection->command('GETRANGE', FileCopy::KEY, 0, -1);
            } catch (RedisFailure $failure) {
                throw $failure->reply === 'NOPERM'
                    ? FileCopy::notSent(403, FileCopy::NO_RIGHT)
                    : self::unavailable('cannot reach the gateway', $failure, mayHaveRun: false);
            }
            if ($directory !== '') {
                return $directory;
            }
            if ($firstStart->hasPassed()) {
                throw FileCopy::notSent(RmbError::GATEWAY_TOO_OLD, FileCopy::NO_FILES);
            }
            usleep(200_000);
        }
    }

    /**
     * @param list<string> $refs the client's messages with that key that have no receipt
     * @return list<CancelResult> one for each site
     */
    public function cancel(Cancellation $cancellation, array $refs = []): array
    {
        $entry = Entry::json($cancellation->entry($this->replies->key, $refs));
        $push = $cancellation->inOrder
            ? fn () => $this->connection->command('LPUSH', self::REQUESTS, $entry)
            : fn () => $this->connection->step($this->replies->key, 'cancel', $entry);
        do {
            $this->waitForGateway();
        } while (!$this->push($push));
        try {
            $this->waitForReplicas();
            while (!$cancellation->isComplete() && !$this->deadline->hasPassed()) {
                foreach ($this->replies->read(min(2, $this->deadline->secondsLeft())) as $confirmation) {
                    $cancellation->receive($confirmation);
                }
            }
            return $cancellation->results();
        } finally {
            $this->replies->delete();
        }
    }

    /** Return the gateway's response to a query: its `rows`, and `next`. */
    public function page(array $query): array
    {
        $list = $this->replies->key;
        $entry = Entry::json(['where' => $query, 'ret' => $list]);
        $push = fn () => $this->connection->command('EVAL', self::PUSH_QUERY, 2, self::QUERIES, $list, $entry);
        do {
            $this->waitForGateway();
        } while (!$this->push($push));
        do {
            $page = $this->replies->read(min(2, $this->deadline->secondsLeft()))[0] ?? null;
        } while (!$page && !$this->deadline->hasPassed());
        $this->replies->delete();
        if (isset($page['err'])) {
            throw new RmbError($page['err']['code'], $page['err']['message'], mayHaveRun: false);
        }
        return $page ?? throw $this->withdrawQuery($entry);
    }

    /** Return the error for its timeout. */
    private function withdrawQuery(string $entry): RmbError
    {
        try {
            $this->connection->command('LREM', self::QUERIES, 1, $entry);
            return new RmbError(RmbError::TIMEOUT, self::NO_PAGE, mayHaveRun: false);
        } catch (RedisFailure $failure) {
            return self::unavailable('cannot reach the gateway', $failure, mayHaveRun: false);
        }
    }

    /** Return the gateway's time. This also replaces a dead connection before the push, which cannot be repeated. */
    private function waitForGateway(): int
    {
        while (!$this->isCancelled()) {
            try {
                return $this->connection->step($this->replies->key, 'clock');
            } catch (RedisFailure $failure) {
                if ($failure->rejectsLogin()) {
                    throw self::unavailable('Redis rejected the login; check the URL', $failure, mayHaveRun: false);
                }
                usleep(200_000);
                if ($this->deadline->hasPassed()) {
                    throw self::unavailable('cannot reach the gateway', $failure, mayHaveRun: false);
                }
            }
        }
        throw new RmbError(RmbError::CANCELLED, 'the call was cancelled', mayHaveRun: false);
    }

    /** Return false if Redis has rejected the push during a failover, and there is time to try again. */
    private function push(Closure $write): bool
    {
        try {
            $this->mayBeTaken = true;
            $write();
            return true;
        } catch (RedisFailure $failure) {
            $this->mayBeTaken = $failure->reply === null;
            if (in_array($failure->reply, self::IN_FAILOVER, true) && $this->deadline->secondsLeft() > 0.2) {
                usleep(200_000);
                return false;
            }
            throw $failure->reply === null
                ? self::unavailable('Redis did not confirm the request', $failure, mayHaveRun: true)
                : self::unavailable('Redis rejected the request', $failure, mayHaveRun: false);
        }
    }

    private function waitForReplicas(): void
    {
        try {
            $this->connection->waitForReplicas();
        } catch (RedisFailure $failure) {
            throw self::unavailable('too few replicas confirmed the request', $failure, mayHaveRun: true);
        }
    }

    private function collect(bool $isCall): array
    {
        $this->responses = array_fill_keys(array_keys($this->open), []);
        while ($this->open && !$this->deadline->hasPassed()) {
            if ($this->isCancelled()) {
                $mayHaveRun = count($this->withdraw(cancel: true)) < count($this->responses);
                throw new RmbError(RmbError::CANCELLED, 'the call was cancelled', $mayHaveRun);
            }
            $this->receive(min($this->cancelled ? 0.1 : 2, $this->deadline->secondsLeft()));
        }
        $this->timeOut($isCall);
        return array_merge(...array_map('array_values', array_values($this->responses)));
    }

    private function receive(float $seconds): void
    {
        foreach ($this->replies->read($seconds) as $response) {
            $ref = $response['ref'];
            $this->responses[$ref][$response['member'] ?? ''] ??= $response;
            if (count($this->responses[$ref]) >= ($response['expected'] ?? 1)) {
                unset($this->open[$ref]);
            }
        }
    }

    /** Give each open request an error response. */
    private function timeOut(bool $isCall): void
    {
        $withdrawn = $this->withdraw(cancel: false);
        $taken = $isCall ? array_keys(array_diff_key($this->open, $withdrawn)) : [];
        $uids = $this->replies->uids($taken);
        if (count($uids) < count($taken) && $this->connection->isOpen()) {
            $this->receive(0); // the gateway's 504 may have come first, with the uid
        }
        $this->mayBeTaken = (bool) array_diff_key($this->open, $withdrawn);
        foreach (array_keys($this->open) as $ref) {
            $cause = isset($withdrawn[$ref]) ? 'the gateway did not take the request' : 'no response';
            $error = ['code' => RmbError::TIMEOUT, 'message' => "$cause within $this->timeout s"];
            $hint = isset($uids[$ref]) ? "see `rmb-peer where $uids[$ref]`" : null;
            $this->responses[$ref] = [['err' => $error, 'not_run' => isset($withdrawn[$ref]), 'explanation' => $hint]];
        }
    }

    /** Remove and return the open requests that the gateway has not taken. `cancel` cancels the others. */
    private function withdraw(bool $cancel): array
    {
        $this->endIn(0);
        $withdrawn = [];
        try {
            foreach ($this->open as $ref => $entry) {
                if ($this->connection->command('LREM', self::REQUESTS, -1, $entry) === 1) {
                    $withdrawn[$ref] = $entry;
                } elseif ($cancel) {
                    $cancellation = json_encode(['ref' => $ref, 'ret' => $this->replies->key]);
                    $this->connection->command('LPUSH', self::CANCELLATIONS, $cancellation);
                }
            }
        } catch (RedisFailure) {
            // The caller learns that the remaining requests may have run.
        }
        return $withdrawn;
    }

    private function endIn(float $seconds): void
    {
        $this->deadline = new Deadline($seconds);
        $this->connection->deadline = $this->deadline;
    }

    private function isCancelled(): bool
    {
        return $this->cancelled !== null && ($this->cancelled)();
    }

    private static function unavailable(string $what, RedisFailure $failure, bool $mayHaveRun): RmbError
    {
        return new RmbError(RmbError::UNAVAILABLE, "$what: {$failure->getMessage()}", $mayHaveRun);
    }
}
