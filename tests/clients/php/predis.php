<?php

// The steps `put` and `get` in Predis, which reads from a replica by default.

declare(strict_types=1);

require 'Predis/Autoloader.php';
require __DIR__ . '/serve.php';

Predis\Autoloader::register();

serve(function () {
    $transport = getenv('REDIS_CA') ? ['scheme' => 'tls', 'ssl' => ['cafile' => getenv('REDIS_CA')]] : [];
    $sentinels = [];
    foreach (sentinels() as [$host, $port]) {
        $sentinel = ['host' => $host, 'port' => $port] + $transport;
        if ($password = getenv('SENTINEL_PASSWORD')) {
            // Version 1 drops the password from the parameters of a Sentinel, but not from a connection.
            $sentinel = (new Predis\Connection\Factory())->create($sentinel + ['password' => $password]);
        }
        $sentinels[] = $sentinel;
    }
    $parameters = $transport + array_filter(['password' => getenv('REDIS_PASSWORD')]);
    return new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $parameters]);
});
