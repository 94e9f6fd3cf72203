<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use RmbPeer\CancelResult;
use RmbPeer\RmbError;
use RmbPeer\Row;

/** @internal What two gateways would know of a fake client's durable messages. A key never expires. No I/O. */
final class SentMessages
{
    private const HAS_RUN = 'the last message with this key has already run';
    private const STILL_SUPERSEDES = 'Earlier messages with this key are cancelled, unless they equal this one';

    /** @var array<string, SentMessage> by uid */
    private array $waiting = [];
    /** @var array<string, SentMessage> by site and key */
    private array $byKey = [];
    /** @var array<string, SentMessage> the uid of a repeat leads to the first message */
    private array $byUid = [];
    /** @var array<string, int> by site and key */
    private array $generations = [];
    /** @var array<string, CancelResult> by site and key, if its last message has run and only cancellations followed */
    private array $finished = [];
    /** @var array<string, bool> by site and key */
    private array $hasRun = [];

    /** Let a message wait, unless it is a repeat. Throw if either gateway would reject it. */
    public function add(SentMessage $message): void
    {
        $name = "$message->site $message->key";
        if ($message->supersede && !$message->repeatsVersion($this->byKey[$name] ?? null)) {
            $this->beginGeneration($name);
        }
        if ($message->isBeyondKeep) {
            $effect = $message->supersede ? '. ' . self::STILL_SUPERSEDES : '';
            throw new RmbError(400, "notBefore must be within keep$effect", mayHaveRun: false);
        }
        unset($this->finished[$name]);
        $first = $this->byKey[$name] ?? null;
        if ($first && $first->command !== $message->command) {
            throw new RmbError(409, 'the key was already used for another command', mayHaveRun: false);
        }
        if ($first && $message->repeats($first)) {
            $this->byUid[$message->uid] = $first;
            return;
        }
        if ($first && !$this->take($first)) {
            $reason = 'a worker has already had the message that this one was to replace';
            throw new RmbError(409, $reason, mayHaveRun: false);
        }
        $this->waiting[$message->uid] = $message;
        $this->byUid[$message->uid] = $message;
        if ((string) $message->key !== '') {
            $this->byKey[$name] = $message;
        }
    }

    /** @return list<SentMessage> the earliest first */
    public function waiting(): array
    {
        $messages = $this->waiting;
        usort($messages, fn (SentMessage $one, SentMessage $other) => $one->due <=> $other->due);
        return $messages;
    }

    /** Give a message to a worker. Return false if it was not waiting. */
    public function start(SentMessage $message): bool
    {
        if (!$this->take($message)) {
            return false;
        }
        $this->hasRun["$message->site $message->key"] = (string) $message->key !== '';
        $message->setState('delivered');
        return true;
    }

    /** @return list<Row> those that a gateway would select */
    public function rows(Query $query): array
    {
        $rows = [];
        foreach ($this->byUid as $uid => $message) {
            if ($query->key === null) {
                $rows[$message->uid] = $message->row();
            } elseif ($query->key === $message->key && $uid === $message->uid) { // the latest one stays
                $hasRun = $this->hasRun["$message->site $message->key"] ?? false;
                $rows[$message->site] = $message->row($hasRun ? 'may be done' : 'not run');
            }
        }
        return $query->select($rows);
    }

    /** End a message's wait, which cancels it unless it then runs. Return false if it was not waiting. */
    private function take(SentMessage $message): bool
    {
        $wasWaiting = isset($this->waiting[$message->uid]);
        unset($this->waiting[$message->uid]);
        if ($wasWaiting) {
            $message->setState('cancelled');
        }
        return $wasWaiting;
    }

    /** Return the message's key with the suffix of its generation, if it has one. */
    public function workersKey(SentMessage $message): ?string
    {
        $generation = $this->generations["$message->site $message->key"] ?? 0;
        return $generation ? sprintf('%s#%016x', $message->key, $generation) : $message->key;
    }

    public function cancel(Cancellation $cancellation): CancelResult
    {
        $target = $cancellation->target;
        $result = $this->remove($target);
        if (!$cancellation->inOrder) {
            return $result;
        }
        $name = "{$target['dst'][0]} {$target['key']}";
        $result = $this->finished[$name] ?? $result;
        $this->beginGeneration($name);
        if ($result->outcome === 'finished') {
            $this->finished[$name] = $result;
        }
        return $result;
    }

    /** Remove the waiting message of a site and key, and free the key. */
    private function beginGeneration(string $name): void
    {
        $last = $this->byKey[$name] ?? null;
        if ($last?->state === 'failed') {
            $last->setState('cancelled');
        } elseif ($last) {
            $this->take($last);
        }
        unset($this->byKey[$name], $this->finished[$name]);
        $this->generations[$name] = ($this->generations[$name] ?? 0) + 1;
    }

    private function remove(array $target): CancelResult
    {
        $uid = $target['uid'] ?? null;
        $site = $uid === null ? (string) $target['dst'][0] : null;
        $message = $uid === null ? ($this->byKey["$site {$target['key']}"] ?? null) : ($this->byUid[$uid] ?? null);
        if ($message && $uid === null && !isset($this->waiting[$message->uid])) {
            return new CancelResult($message->uid, $site, 'finished', self::HAS_RUN);
        }
        if (!$message || !isset($this->waiting[$message->uid])) {
            return new CancelResult($uid, $site, 'unknown');
        }
        if ($uid !== null && $uid !== $message->uid) {
            $detail = "it only repeated the key of $message->uid: cancel that one";
            return new CancelResult($uid, $message->site, 'unconfirmed', $detail);
        }
        $this->take($message);
        $name = "$message->site $message->key";
        unset($this->byKey[$name]);
        return new CancelResult($message->uid, $message->site, 'removed', null, $this->hasRun[$name] ?? false);
    }
}
