<?php
// A worker with three commands. Each prints its name, and sleeps for the seconds in its payload.

require 'vendor/autoload.php';

$worker = new RmbPeer\Worker();
$worker->stopOnSignals();
foreach (['a' => null, 'b' => 1, 'c' => null] as $name => $timeout) {
    $worker->add($name, function ($seconds) use ($name) {
        echo $name;
        sleep($seconds->json());
        return $name;
    }, $timeout, retryOn: fn () => true);
}
$worker->run();
