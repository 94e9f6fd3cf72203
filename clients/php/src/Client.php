<?php

declare(strict_types=1);

namespace RmbPeer;

use Closure;
use DateTimeInterface;
use InvalidArgumentException;
use Iterator;
use Redis;
use RmbPeer\Internal\Cancellation;
use RmbPeer\Internal\Connection;
use RmbPeer\Internal\Entry;
use RmbPeer\Internal\Exchange;
use RmbPeer\Internal\FileCopy;
use RmbPeer\Internal\Query;
use RmbPeer\Internal\RedisUrl;
use RmbPeer\Internal\Socket;
use RmbPeer\Internal\Unconfirmed;
use SensitiveParameter;

/** Calls commands at other sites. A payload is a `Payload`, or any value for `json_encode`. Times are in seconds. */
final class Client implements Superseder, Tracker
{
    private readonly Connection $connection;
    private readonly Unconfirmed $unconfirmed;

    /** The URL is from `rmb-peer app add`, by default in RMB_REDIS. The first call connects. */
    public function __construct(#[SensitiveParameter] ?string $url = null)
    {
        $this->connection = new Connection(new RedisUrl($url));
        $this->unconfirmed = new Unconfirmed();
    }

    /**
     * Call a command at one site, and return its result.
     *
     * @param bool $failFast fail if the site is offline, instead of waiting for it
     * @param bool $needWorker fail if the command has no worker
     * @param ?Closure(): bool $cancelled is polled during the call, and cancels it by returning true
     * @param bool $explainTimeout wait up to 10 seconds longer for the gateway's error 504, which names the cause
     * @param ?string $traceparent the W3C trace context, for the handler
     * @throws RmbError
     */
    public function call(
        string $site,
        string $command,
        mixed $payload = null,
        float $timeout = 30,
        bool $failFast = false,
        bool $needWorker = false,
        ?Closure $cancelled = null,
        bool $explainTimeout = false,
        ?string $traceparent = null,
    ): Payload {
        $options = [$timeout, $failFast, $needWorker, $cancelled, $explainTimeout, $traceparent];
        [$outcome] = $this->callMany([$site], $command, $payload, ...$options);
        return $outcome->result ?? throw $outcome->error;
    }

    /**
     * Call several sites at once. The options are those of `call`.
     *
     * @param list<string>|string $sites a list of sites, or a group such as '@shops'
     * @return list<Outcome> one for each site
     * @throws RmbError if the call fails as a whole
     */
    public function callMany(
        array|string $sites,
        string $command,
        mixed $payload = null,
        float $timeout = 30,
        bool $failFast = false,
        bool $needWorker = false,
        ?Closure $cancelled = null,
        bool $explainTimeout = false,
        ?string $traceparent = null,
    ): array {
        if (is_array($sites) && preg_grep('~^@~', $sites)) {
            throw new InvalidArgumentException("a group is not a site: use callMany('@group', ...)");
        }
        if ($sites === []) {
            return [];
        }
        $names = array_map('strval', array_values(array_unique((array) $sites)));
        $tags = array_keys(array_filter(['fail-fast' => $failFast, 'need-worker' => $needWorker]));
        $fields = ['cmd' => $command, 'tag' => implode(',', $tags) ?: null];
        $fields += array_filter(['traceparent' => $traceparent]);
        $isGroup = str_starts_with($names[0], '@');
        $exchange = new Exchange($this->connection, $timeout, $cancelled, waitsForReport: $isGroup || $explainTimeout);
        $outcomes = [];
        foreach ($exchange->run($names, $fields, $payload) as $index => $response) {
            $error = Entry::error($response);
            $site = $isGroup ? ($response['member'] ?? throw $error) : $names[$index];
            $outcomes[] = new Outcome($site, $error ? null : Entry::payload($response), $error);
        }
        return $outcomes;
    }

    /**
     * Send a durable one-way message to a site or group. Returns once your own gateway has stored it.
     *
     * @param int $keep how long it may wait for its receiver
     * @param ?string $key an idempotency key: the receiver delivers only the first message that has it
     * @param ?string $orderingKey the message keeps its order only with those that have the same one
     * @param ?DateTimeInterface $notBefore it waits at its receiver until this time, which must be within `$keep`
     * @param bool $replace it takes the place of the waiting message with its key.
     *     If that one has started, this one becomes a dead letter
     * @param bool $supersede it cancels the earlier messages with its key, and runs even if one of them has.
     *     It excludes `$replace`
     * @param ?string $file the path of a file of any size. A copy travels with the message.
     *     The timeout begins after the copy, and grows by a second per 10 MB
     * @throws RmbError
     */
    public function send(
        string $site,
        string $command,
        mixed $payload = null,
        int $keep = 7 * 86400,
        ?string $key = null,
        ?string $orderingKey = null,
        float $timeout = 30,
        ?string $traceparent = null,
        ?DateTimeInterface $notBefore = null,
        bool $replace = false,
        bool $supersede = false,
        ?string $file = null,
    ): Receipt {
        $time = $notBefore ? self::utcText($notBefore) : null;
        // A gateway without files rejects `file` in `one_way`, but would ignore the field of that name.
        $oneWay = ['not_before' => $time, 'replace' => $replace, 'supersede' => $supersede, 'file' => $file !== null];
        $oneWay = array_filter($oneWay) ?: true;
        $fields = ['cmd' => $command, 'exp' => 0, 'keep' => $keep, 'one_way' => $oneWay, 'receipt' => 'accepted'];
        $fields += array_filter(['key' => $key, 'ordering_key' => $orderingKey], 'is_string');
        $fields += array_filter(['traceparent' => $traceparent]);
        $exchange = new Exchange($this->connection, $timeout);
        $responses = $file === null
            ? $this->sendThrough($exchange, $site, $fields, $payload)
            : $this->sendWithFile(new FileCopy($file, $exchange->outDirectory()), $site, $fields, $payload, $timeout);
        foreach ($responses as $response) {
            $error = Entry::error($response);
            if ($error) {
                $mayHaveRun = $error->mayHaveRun || isset($responses[1]);
                throw new RmbError($error->getCode(), $error->getMessage(), $mayHaveRun, $error->uid);
            }
        }
        return new Receipt($responses[0]['uid'], $responses[0]['receipt']);
    }

    /**
     * Cancel the message with a receipt's uid.
     *
     * @param float $timeout how long to wait for the sites to confirm
     * @return list<CancelResult> one for each of its sites
     * @throws RmbError
     */
    public function cancel(string $uid, float $timeout = 5): array
    {
        return (new Exchange($this->connection, $timeout))->cancel(Cancellation::ofUid($uid));
    }

    /**
     * Cancel the messages to a site that have this key and no outcome yet.
     *
     * @param bool $inOrder also free the key, so that a later message with it runs
     * @throws RmbError
     */
    public function cancelKey(string $site, string $key, float $timeout = 5, bool $inOrder = false): CancelResult
    {
        $cancellation = Cancellation::ofKey($site, $key, $inOrder);
        return (new Exchange($this->connection, $timeout))->cancel($cancellation, $this->unconfirmed->refs($key))[0];
    }

    /** @inheritDoc */
    public function where(
        ?string $key = null,
        array $states = [],
        array $sites = [],
        ?string $command = null,
        float $olderThan = 0,
        float $timeout = 30,
    ): Iterator {
        $query = new Query($key, $states, $sites, $command, $olderThan);
        for ($after = ''; $after !== null; $after = $page['next']) {
            $page = (new Exchange($this->connection, $timeout))->page($query->fields($after));
            foreach ($page['rows'] as $fields) {
                yield Query::row($fields);
            }
        }
    }

    /**
     * Open a further connection, for the plain Redis API. phpredis itself does not read URLs.
     *
     * @throws \RedisException
     */
    public function redis(): Redis
    {
        return Socket::plain($this->connection->url);
    }

    /** Disconnect now instead of when the client is freed. A later call connects again. */
    public function close(): void
    {
        $this->connection->close();
    }

    private function sendThrough(Exchange $exchange, string $site, array $fields, mixed $payload): array
    {
        try {
            return $exchange->run([$site], $fields, $payload);
        } finally {
            foreach (isset($fields['key']) ? $exchange->openRefs() : [] as $ref) {
                $this->unconfirmed->add($fields['key'], $ref);
            }
        }
    }

    /** Delete the copy in the end, unless a gateway may still take it. */
    private function sendWithFile(FileCopy $copy, string $site, array $fields, mixed $payload, float $timeout): array
    {
        $exchange = new Exchange($this->connection, $timeout + $copy->checkSeconds);
        try {
            return $this->sendThrough($exchange, $site, $fields + ['file' => $copy->name], $payload);
        } finally {
            if (!$exchange->mayBeTaken) {
                $copy->delete();
            }
        }
    }

    private static function utcText(DateTimeInterface $time): string
    {
        return gmdate('Y-m-d\TH:i:s', $time->getTimestamp()) . $time->format('.u\Z');
    }
}
