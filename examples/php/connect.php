<?php
// phpredis does not read URLs.
function connect(): Redis {
    $url = parse_url(getenv('RMB_REDIS') ?: throw new Error('set RMB_REDIS to the URL from `rmb-peer app add`'));
    $redis = new Redis();
    $redis->connect(($url['scheme'] === 'rediss' ? 'tls://' : '') . $url['host'], $url['port'] ?? 6379, 5, null, 0, 5);
    if (isset($url['pass'])) $redis->auth([rawurldecode($url['user']) ?: 'default', rawurldecode($url['pass'])]);
    if ($database = (int) substr($url['path'] ?? '', 1)) $redis->select($database);
    return $redis;
}
