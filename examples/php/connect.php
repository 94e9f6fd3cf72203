<?php
// phpredis does not read URLs.
function connect(): Redis {
    $text = getenv('RMB_REDIS') ?: throw new Error('set RMB_REDIS to the URL from `rmb-peer app add`');
    $url = parse_url(preg_replace('~^unix://[^/]*~', '$0localhost', $text)); // it needs a host
    if (!$url || str_contains($url['scheme'] ?? '', '+')) throw new Error('this example needs a valid redis://, rediss:// or unix:// URL');
    parse_str($url['query'] ?? '', $query);
    [$host, $port, $database] = $url['scheme'] === 'unix'
        ? [rawurldecode($url['path']), 0, $query['db'] ?? 0]
        : [($url['scheme'] === 'rediss' ? 'tls://' : '') . $url['host'], $url['port'] ?? 6379, substr($url['path'] ?? '', 1)];
    $redis = new Redis();
    $redis->connect($host, $port, 5, null, 0, 5);
    if (isset($url['pass'])) $redis->auth([rawurldecode($url['user']) ?: 'default', rawurldecode($url['pass'])]);
    if ($database) $redis->select((int) $database);
    return $redis;
}
