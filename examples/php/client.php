<?php
// Calls a command at a site, and prints the result.
require_once __DIR__ . '/connect.php';

function call(string $dst, string $cmd, mixed $json, int $exp = 30): mixed {
    try {
        [$first] = (new RmbPeer\Client())->callMany($dst, $cmd, $json, timeout: $exp ?: 30, explainTimeout: true);
        return ($first->result ?? throw $first->error)->json(associative: false);
    } catch (RmbPeer\RmbError $error) {
        throw new RmbPeer\RmbError($error->getCode(), "error {$error->getCode()}: {$error->getMessage()}", $error->mayHaveRun);
    }
}

if (PHP_SAPI !== 'cli' || get_included_files()[0] !== __FILE__) return; // another file requires this one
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
