<?php

// A web page that uses the installed package, and then the example.

declare(strict_types=1);

require __DIR__ . '/vendor/autoload.php';
require getenv('CHECKOUT') . '/examples/php/client.php';

$client = new RmbPeer\Client();
$task = ['do' => 'json', 'value' => $_GET['text']];
echo json_encode([$client->call('porto', 'work', $task)->json(), call('porto', 'work', $task), connect()->ping()]);
