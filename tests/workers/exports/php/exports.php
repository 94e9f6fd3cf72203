<?php
require __DIR__ . '/client.php';

try {
    echo json_encode(call($argv[1], $argv[2], ['text' => 'hi'], (int) getenv('EXP')));
} catch (Exception $error) {
    echo $error->getMessage();
}
