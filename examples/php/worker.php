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
$lease = 'rmb:lease:' . bin2hex(random_bytes(16)) . ":1:$command";

function step(...$args): string|int {
    global $redis, $lease;
    while (true) {
        try {
            $redis ??= connect();
            $script = $redis->get('rmb:worker-script') ?: throw new RedisException('waiting for the gateway');
            $result = $redis->eval($script, [$lease, ...$args], 1);
            return $result !== false ? $result : throw new RedisException((string) $redis->getLastError());
        } catch (RedisException $error) {
            error_log($error->getMessage());
            $redis = null;
            sleep(1);
        }
    }
}

while (true) {
    $entry = step('take', $seconds);
    if ($entry === '') {
        try {
            $redis->brpoplpush("msgbus.$command", $lease, 2);
        } catch (RedisException) {
            $redis = null;
            sleep(1);
        }
        continue;
    }
    $request = json_decode($entry, true);
    $response = ['ref' => $request['ref'], 'dst' => $request['src']];
    try {
        $response['json'] = handle($request['json']);
    } catch (Throwable $error) {
        $response['err'] = ['code' => 500, 'message' => $error->getMessage()];
    }
    step('finish', $entry, json_encode($response, JSON_THROW_ON_ERROR));
}
