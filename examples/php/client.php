<?php
// Calls a command at a site, and prints the result.
require __DIR__ . '/connect.php';

function call(string $dst, string $cmd, mixed $json, int $exp = 30): mixed {
    $ret = 'answers.' . bin2hex(random_bytes(16));
    $redis = connect();
    $ahead = $redis->get('rmb:expiry-clock');
    $now = $ahead === false ? 0 : $redis->time()[0] + (int) ceil($ahead) + 1; // the gateway's time: this clock may be wrong
    $request = json_encode(compact('cmd', 'dst', 'json', 'ret', 'exp', 'now'), JSON_THROW_ON_ERROR);
    $redis->lPush('msgbus.system.local', $request) ?: throw new Exception((string) $redis->getLastError());
    for ($deadline = time() + $exp + 10; time() < $deadline; ) {
        try {
            $redis ??= connect();
            // Both leave the response in the list. A full Redis rejects the second.
            $entry = $redis->lIndex($ret, -1) ?: $redis->rawCommand('BLMOVE', $ret, $ret, 'RIGHT', 'RIGHT', 2);
            if ($entry === false) throw new RedisException(); // an error reply, as from a former primary
            if ($entry) $redis->del($ret);
        } catch (RedisException) {
            $redis = null;
            sleep(1);
        }
        if (empty($entry)) continue;
        $response = json_decode($entry, flags: JSON_THROW_ON_ERROR);
        if ($response->err) throw new Exception("error {$response->err->code}: {$response->err->message}");
        if (property_exists($response, 'json')) return $response->json;
        return json_decode(base64_decode($response->dat), flags: JSON_THROW_ON_ERROR); // a large result
    }
    throw new Exception('no response: is the gateway running?');
}

if ($argc !== 4 || !getenv('RMB_REDIS')) {
    error_log('usage: RMB_REDIS=URL php client.php SITE COMMAND JSON');
    exit(2);
}
try {
    echo json_encode(call($argv[1], $argv[2], json_decode($argv[3], flags: JSON_THROW_ON_ERROR))), "\n";
} catch (Exception $error) {
    error_log($error->getMessage());
    exit(1);
}
