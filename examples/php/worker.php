<?php
// A crash-safe worker for the command `upper`: RMB_REDIS=URL php worker.php
require_once __DIR__ . '/connect.php';

function handle(array $job): mixed {
    echo 'job ', $job['id'] ?? '', "\n";
    sleep($job['seconds'] ?? 0); // stands for real work
    return strtoupper($job['text']);
}

$worker = new RmbPeer\Worker(lease: getenv('LEASE_SECONDS') ?: 120); // choose more than the longest job
if (extension_loaded('pcntl')) $worker->stopOnSignals(); // without it, a signal interrupts the job, which then runs again
$worker->serve('upper', fn ($payload) => handle($payload->json()));
