<?php
// Loads the library from this checkout, unless Composer provides it.
class_exists(RmbPeer\Client::class) || require __DIR__ . '/../../clients/php/autoload.php';

// A phpredis connection to RMB_REDIS, for the plain Redis API.
function connect(): Redis {
    return (new RmbPeer\Client())->redis();
}
