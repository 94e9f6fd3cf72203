<?php

declare(strict_types=1);

namespace RmbPeer;

/** Runs handlers at once, without a network. A `ServiceError` becomes an `RmbError`; other exceptions pass through. */
final class FakeClient implements Caller
{
    /** @var list<array{site: string, command: string, payload: Payload, options: array}> */
    public array $requests = [];

    /** @param array<string, callable(Payload, Job): mixed> $handlers by command, for every site */
    public function __construct(private readonly array $handlers = [])
    {
    }

    public function call(string $site, string $command, mixed $payload = null, mixed ...$options): Payload
    {
        $payload = Payload::of($payload);
        $this->requests[] = ['site' => $site, 'command' => $command, 'payload' => $payload, 'options' => $options];
        $handler = $this->handlers[$command] ?? throw new RmbError(404, "no handler for '$command'", mayHaveRun: false);
        $job = Job::fake(key: $options['key'] ?? null, traceparent: $options['traceparent'] ?? null);
        try {
            return Payload::of($handler($payload, $job));
        } catch (ServiceError $error) {
            throw new RmbError($error->getCode(), $error->getMessage(), mayHaveRun: true);
        }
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

    /** As with a gateway, the receipt does not depend on the handler's outcome. */
    public function send(string $site, string $command, mixed $payload = null, mixed ...$options): Receipt
    {
        $this->callMany($site, $command, $payload, ...$options);
        return new Receipt(bin2hex(random_bytes(16)), 'accepted');
    }
}
