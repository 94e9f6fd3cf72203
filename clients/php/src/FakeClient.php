<?php

declare(strict_types=1);

namespace RmbPeer;

use DateTimeInterface;
use Iterator;
use LogicException;
use RmbPeer\Internal\Cancellation;
use RmbPeer\Internal\FileCopy;
use RmbPeer\Internal\Query;
use RmbPeer\Internal\SentMessage;
use RmbPeer\Internal\SentMessages;
use Throwable;

/** Runs handlers without a network. A `ServiceError` becomes an `RmbError`; other exceptions pass through. */
final class FakeClient implements Superseder, Tracker
{
    /** @var list<array{site: string, command: string, payload: Payload, options: array}> */
    public array $requests = [];
    private readonly SentMessages $sent;

    /**
     * @param array<string, callable(Payload, Job): mixed> $handlers by command, for every site
     * @param bool $likeGateway treat keys and times as a gateway does, instead of running every message at once
     */
    public function __construct(private readonly array $handlers = [], private readonly bool $likeGateway = false)
    {
        $this->sent = new SentMessages();
    }

    public function call(string $site, string $command, mixed $payload = null, mixed ...$options): Payload
    {
        $payload = $this->record($site, $command, $payload, $options);
        $content = FileCopy::contentOf($options['file'] ?? null);
        return $this->run($command, $payload, $options['key'] ?? null, $options['traceparent'] ?? null, $content);
    }

    /** A group counts as one site. */
    public function callMany(array|string $sites, string $command, mixed $payload = null, mixed ...$options): array
    {
        $outcomes = [];
        foreach (array_map('strval', array_unique((array) $sites)) as $site) {
            try {
                $outcomes[] = new Outcome($site, $this->call($site, $command, $payload, ...$options), null);
            } catch (RmbError $error) {
                $outcomes[] = new Outcome($site, null, $error);
            }
        }
        return $outcomes;
    }

    /**
     * Run the handler, unless the message is a repeat or its time is still to come.
     *
     * @throws RmbError also with code 409, where a taken key would make the message a dead letter
     */
    public function send(string $site, string $command, mixed $payload = null, mixed ...$options): Receipt
    {
        if (!$this->likeGateway && empty($options['replace']) && empty($options['supersede'])) {
            FileCopy::contentOf($options['file'] ?? null); // `callMany` would hide its error
            $this->callMany($site, $command, $payload, ...$options);
            return new Receipt(bin2hex(random_bytes(16)), 'accepted');
        }
        $payload = $this->record($site, $command, $payload, $options);
        $message = new SentMessage($site, $command, $payload, ...$options);
        $this->remembered()->add($message);
        $this->runIfDue($message, microtime(true));
        return new Receipt($message->uid, 'accepted');
    }

    /** @inheritDoc */
    public function cancel(string $uid, float $timeout = 5): array
    {
        return [$this->remembered()->cancel(Cancellation::ofUid($uid))];
    }

    /** @inheritDoc */
    public function cancelKey(string $site, string $key, float $timeout = 5, bool $inOrder = false): CancelResult
    {
        return $this->remembered()->cancel(Cancellation::ofKey($site, $key, $inOrder));
    }

    /** A message is 'delivered' while its handler runs, and never 'waiting'. */
    public function where(
        ?string $key = null,
        array $states = [],
        array $sites = [],
        ?string $command = null,
        float $olderThan = 0,
        float $timeout = 30,
    ): Iterator {
        yield from $this->remembered()->rows(new Query($key, $states, $sites, $command, $olderThan));
    }

    /** Run the messages that wait for their time: all, or those that are due at `until`. */
    public function runScheduled(?DateTimeInterface $until = null): void
    {
        foreach ($this->sent->waiting() as $message) {
            $this->runIfDue($message, $until?->getTimestamp() ?? INF);
        }
    }

    private function remembered(): SentMessages
    {
        $advice = 'this fake runs every message at once: to replace, cancel or find one, pass likeGateway: true';
        return $this->likeGateway ? $this->sent : throw new LogicException($advice);
    }

    private function record(string $site, string $command, mixed $payload, array $options): Payload
    {
        $payload = Payload::of($payload);
        $this->requests[] = ['site' => $site, 'command' => $command, 'payload' => $payload, 'options' => $options];
        return $payload;
    }

    private function runIfDue(SentMessage $message, float $now): void
    {
        if ($message->due > $now || !$this->sent->start($message)) {
            return;
        }
        $key = $this->sent->workersKey($message);
        try {
            $this->run($message->command, $message->payload, $key, $message->traceparent, $message->content);
            $message->setState('handled');
        } catch (Throwable $error) {
            $message->setState('failed', $error->getMessage());
            if (!$error instanceof RmbError) { // as with a gateway, a service's error does not change the receipt
                throw $error;
            }
        }
    }

    /** Like a gateway, give the handler a file of its own, and delete that afterwards. */
    private function run(string $command, Payload $payload, ?string $key, ?string $trace, ?string $content): Payload
    {
        $handler = $this->handlers[$command] ?? throw new RmbError(404, "no handler for '$command'", mayHaveRun: false);
        $file = $content === null ? null : tempnam(sys_get_temp_dir(), 'rmb-fake-');
        try {
            if ($file) {
                file_put_contents($file, $content);
            }
            return Payload::of($handler($payload, Job::fake(key: $key, traceparent: $trace, file: $file)));
        } catch (ServiceError $error) {
            throw new RmbError($error->getCode(), $error->getMessage(), mayHaveRun: true);
        } finally {
            if ($file) {
                @unlink($file);
            }
        }
    }
}
