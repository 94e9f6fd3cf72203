<?php
// A crash-safe worker for the command `upper`: RMB_REDIS=URL php worker.php
require __DIR__ . '/connect.php';

function handle(array $job): mixed {
    echo 'job ', $job['id'] ?? '', "\n";
    sleep($job['seconds'] ?? 0); // stands for real work
    return strtoupper($job['text']);
}

$command = 'upper';
$seconds = getenv('LEASE_SECONDS') ?: 120; // nothing renews the lease during a job: choose more than the longest one
$worker = bin2hex(random_bytes(16));
$lease = "rmb:lease:$worker:1:$command";
$entry = ''; // the request that this worker holds
$signalled = false;

function stopping(): bool {
    if (extension_loaded('pcntl')) pcntl_signal_dispatch();
    return $GLOBALS['signalled'];
}

function step(...$args): string|int {
    global $redis, $lease, $entry;
    static $sha; // of the loaded script
    $tries = 20; // after a signal; the request is then retried
    while (true) {
        try {
            $redis ??= connect();
            $sha ??= $redis->script('load', $redis->get('rmb:worker-script') ?: throw new RedisException('waiting for the gateway'));
            $result = $redis->evalSha($sha, [$lease, ...$args], 1);
            return $result !== false ? $result : throw new RedisException((string) $redis->getLastError());
        } catch (RedisException $error) {
            error_log($error->getMessage());
            $redis = $sha = null;
            if (stopping() && $entry === '') return '';
            if (stopping() && !--$tries) exit(1);
            sleep(1);
        }
    }
}

function respond(string $entry): string {
    $address = [];
    try {
        // Without `json`, the last key: PHP rejects some valid payloads.
        $head = strstr($entry, ',"json":', true);
        $request = json_decode($head ? $head . '}' : $entry, true, flags: JSON_THROW_ON_ERROR);
        $address = ['ref' => $request['ref'], 'dst' => $request['src']];
        $payload = $request['dat'] === '' ? 'null' : base64_decode($request['dat']); // a large request has no `json`
        $result = handle(json_decode($payload, true, flags: JSON_THROW_ON_ERROR));
        return json_encode($address + ['json' => $result], JSON_THROW_ON_ERROR);
    } catch (Throwable $error) {
        return json_encode($address + ['err' => ['code' => 500, 'message' => $error->getMessage()]], JSON_INVALID_UTF8_SUBSTITUTE);
    }
}

if (extension_loaded('pcntl')) { // without it, a signal interrupts the job, which then runs again
    foreach ([SIGTERM, SIGINT] as $signal) pcntl_signal($signal, fn () => $GLOBALS['signalled'] = true);
}
$entry = step('next', $seconds);
while ($entry !== '' || !stopping()) {
    if ($entry === '') {
        try {
            $redis->brpoplpush("msgbus.$command", $lease, 2);
        } catch (RedisException) {
            $redis = null;
            sleep(1);
        }
    } else {
        $response = respond($entry);
        if (!stopping() && is_string($next = step('next', $seconds, sha1($entry), $response))) {
            $entry = $next;
            continue;
        }
        step('finish', $entry, $response);
        $entry = '';
        if (stopping()) break;
    }
    $entry = step('next', $seconds);
}
try {
    $redis?->del("rmb:alive:$worker");
} catch (RedisException) { // the key expires by itself
}
