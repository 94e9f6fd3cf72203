<?php
// A worker whose handler waits for a database.

require 'vendor/autoload.php';

pcntl_async_signals(true); // as Laravel and Symfony do in every console command
$database = new Redis(); // it outlives the job: its destructor would let PHP handle the signal
$worker = new RmbPeer\Worker();
$worker->stopOnSignals();
$worker->serve('query', function ($port) use ($database) {
    $database->connect('127.0.0.1', $port->json());
    $database->setOption(Redis::OPT_MAX_RETRIES, 0);
    $database->ping();
}, timeout: (int) getenv('TIMEOUT_SECONDS') ?: null);
