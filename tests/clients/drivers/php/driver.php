<?php

// Drives the PHP library for the conformance suite.

declare(strict_types=1);

use RmbPeer\{Caller, Client, FakeClient, Interrupted, Job, Outcome, Payload, RetryLater, RmbError, Row, ServiceError, Superseder, Tracker, Worker};

require __DIR__ . '/vendor/autoload.php';

class Flaky extends RuntimeException
{
}

function value(string $name): mixed
{
    return match ($name) {
        'time' => (new DateTimeImmutable('2030-01-02T10:00+01:00'))->format(DATE_RFC3339),
        'integer' => PHP_INT_MAX,
        'half-emoji' => ['text' => substr('a🙂', 0, -2)],
        'long-half-emoji' => ['text' => substr(str_repeat('a', 5000) . '🙂', 0, -2)],
        'oversized' => new Payload(str_repeat('a', 17 << 20)),
    };
}

function describe(Throwable $error): array
{
    error_log((string) $error);
    [$code, $mayHaveRun] = $error instanceof RmbError ? [$error->getCode(), $error->mayHaveRun] : [null, null];
    return ['error' => ['code' => $code, 'message' => $error->getMessage(), 'may_have_run' => $mayHaveRun, 'uid' => $error->uid ?? null]];
}

function payload(object $order): mixed
{
    return match (true) {
        property_exists($order, 'json') => $order->json,
        isset($order->value) => value($order->value),
        isset($order->text) => new Payload($order->text, 'text/plain'),
        default => new Payload(base64_decode($order->bytes ?? '')),
    };
}

function call(Client $client, object $order): array
{
    $result = $client->call(
        $order->site,
        $order->command,
        payload($order),
        timeout: $order->timeout,
        failFast: $order->fail_fast ?? false,
        needWorker: $order->need_worker ?? false,
        cancelled: isset($order->cancel_when) ? fn () => file_exists($order->cancel_when) : null,
        traceparent: $order->traceparent ?? null,
    );
    return ['result' => match ($order->as) {
        'json' => $result->json(associative: false),
        'text' => $result->bytes,
        'bytes' => base64_encode($result->bytes),
    }];
}

function many(Client $client, object $order): array
{
    $outcomes = $client->callMany($order->sites, $order->command, payload($order), $order->timeout);
    $show = fn (Outcome $one) => ['site' => $one->site]
        + ($one->error ? describe($one->error) : ['result' => $one->result->json(associative: false)]);
    return ['outcomes' => array_map($show, $outcomes)];
}

function send(Caller $client, object $order): array
{
    $options = array_intersect_key((array) $order, array_flip(['keep', 'key', 'replace', 'timeout', 'traceparent', 'file']));
    $options['supersede'] = $order->supersede ?? false;
    $options['orderingKey'] = $order->ordering_key ?? null;
    $options['notBefore'] = isset($order->not_before) ? new DateTimeImmutable($order->not_before) : null;
    return ['uid' => $client->send($order->site, $order->command, payload($order), ...$options)->uid];
}

function cancel(Superseder $client, object $order): array
{
    $results = isset($order->uid)
        ? $client->cancel($order->uid, $order->timeout)
        : [$client->cancelKey($order->site, $order->key, $order->timeout, inOrder: $order->in_order ?? false)];
    return ['results' => array_map(fn ($one) => (array) $one + ['may_have_run' => $one->mayHaveRun], $results)];
}

function where(Tracker $client, object $order): array
{
    $filters = array_diff_key((array) $order->filters, ['older_than_s' => 0]);
    $rows = $client->where(...$filters, olderThan: $order->filters->older_than_s ?? 0, timeout: $order->timeout);
    $show = fn (Row $row) => ['since' => $row->since?->getTimestamp(), 'due' => $row->due?->getTimestamp()] + (array) $row;
    return ['rows' => array_map($show, iterator_to_array($rows))];
}

function open(#[SensitiveParameter] string $url, ArrayObject $ran): Superseder
{
    $handlers = ['manual' => function (Payload $payload, Job $job) use ($ran, &$fake): void {
        $value = $payload->json() === 'counts' ? iterator_count($fake->where(states: ['delivered'])) : $payload->json();
        $ran->append($job->file ? file_get_contents($job->file) : $value);
        if ($payload->json() === 'fails') {
            throw new ServiceError(422, 'failed');
        }
    }];
    return $url === 'fake' ? $fake = new FakeClient($handlers, likeGateway: true) : new Client($url);
}

function due(FakeClient $client, object $order, ArrayObject $ran): array
{
    $client->runScheduled(new DateTimeImmutable($order->not_before));
    return ['ran' => $ran->exchangeArray([])];
}

function overrun(object $task): mixed
{
    try {
        sleep(600);
    } catch (Interrupted $timeout) {
        echo "late $task->id\n";
    }
    while (!file_exists($task->release)) {
        usleep(20_000);
    }
    return $task->value ?? throw $timeout;
}

function work(Payload $payload, Job $job): mixed
{
    $task = $payload->json(associative: false);
    echo 'job ' . ($task->id ?? '') . "\n";
    while (isset($task->until) && !file_exists($task->until)) {
        if (isset($task->renew_when) ? @unlink($task->renew_when) : isset($task->polls)) {
            isset($task->polls) ? $job->isCancelled() : $job->renew();
        }
        usleep(20_000);
    }
    while ($task->do === 'hang' || ($task->do === 'signal' && !$job->isCancelled())) {
        try {
            usleep(20_000);
        } catch (Interrupted $error) {
            $ignored = isset($ignored) ? throw $error : $error; // PHP cannot abandon a handler that ignores them all
        }
    }
    return match ($task->do) {
        'signal' => print("stopped $task->id\n"),
        'overrun' => overrun($task),
        'deadline' => $job->deadline->getTimestamp(),
        'file' => print("file $task->id " . ($job->file ? file_get_contents($job->file) : 'none') . "\n"),
        'trace' => $job->traceparent,
        'flaky' => $job->attempt < $task->value ? throw new Flaky('not yet') : $job->attempt,
        'value' => value($task->value),
        'json' => $task->value,
        'text' => new Payload($task->value, 'text/plain'),
        'bytes' => new Payload(base64_decode($task->value)),
        'empty' => new Payload(),
        'unencodable' => "\xff",
        'unfinished' => (fn () => yield)(),
        'caller' => $job->caller,
        'source' => $job->source,
        'fail' => throw new ServiceError($task->code ?? 422, $task->value),
        'crash' => throw new LogicException('crashed', 0, new Exception($task->value ?? '')),
        'retry' => $job->attempt > 1 ? $job->attempt : throw new RetryLater('not yet', $task->value),
    };
}

// As in a framework during development: warnings are exceptions, and traces show arguments.
error_reporting(E_ALL);
set_error_handler(fn ($level, $message) => error_reporting() & $level ? throw new ErrorException($message) : false);
ini_set('zend.exception_ignore_args', '0');
ini_set('zend.exception_string_param_max_len', '200');

if ($argv[1] === 'serve') {
    $worker = new Worker(lease: (int) getenv('LEASE_SECONDS'), stopGrace: (float) getenv('GRACE_SECONDS') ?: null);
    $worker->stopOnSignals();
    $retries = ['retryOn' => [Flaky::class], 'maxAttempts' => 2, 'retryTimeouts' => (bool) getenv('RETRY_TIMEOUTS')];
    $worker->serve('work', work(...), (int) getenv('TIMEOUT_SECONDS') ?: null, ...$retries);
    return;
}
$client = null;
$ran = new ArrayObject();
while ($line = fgets(STDIN)) {
    $order = json_decode($line, flags: JSON_THROW_ON_ERROR);
    try {
        $client = $order->op === 'open' ? open($order->url, $ran) : $client;
        $reply = match ($order->op) {
            'open' => null,
            'close' => $client instanceof Client ? $client->close() : null,
            'cancel' => cancel($client, $order),
            'where' => where($client, $order),
            'due' => due($client, $order, $ran),
            'call' => call($client, $order),
            'many' => many($client, $order),
            'send' => send($client, $order),
        };
    } catch (Exception $error) {
        $reply = describe($error);
    }
    echo json_encode((object) $reply, JSON_THROW_ON_ERROR), "\n";
}
