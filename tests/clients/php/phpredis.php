<?php

// The steps `put` and `get` in phpredis. The library leaves the choice of a Sentinel and of a server to its caller.

declare(strict_types=1);

require __DIR__ . '/serve.php';

function with_scheme(string $host): string
{
    return getenv('REDIS_CA') ? "tls://$host" : $host;
}

/** The host and the port of a server, or false. */
function ask(RedisSentinel $sentinel): array|false
{
    if ($_SERVER['argv'][1] === 'sentinel') {
        return $sentinel->getMasterAddrByName('mymaster');
    }
    $replicas = array_filter($sentinel->slaves('mymaster') ?: [], fn ($replica) => $replica['flags'] === 'slave');
    if (!$replicas) {
        return false;
    }
    $replica = $replicas[array_rand($replicas)];
    return [$replica['ip'], $replica['port']];
}

function find_server(): array
{
    $login = array_filter([getenv('SENTINEL_PASSWORD')]);
    foreach (sentinels() as [$host, $port]) {
        try {
            // Version 5 takes the password only after these default values.
            if ($server = ask(new RedisSentinel(with_scheme($host), (int) $port, 0, null, 0, 0, ...$login))) {
                return $server;
            }
        } catch (RedisException) {
            continue;
        }
    }
    throw new RuntimeException('no Sentinel names a server');
}

// Version 5 has no TLS options for a Sentinel, so it uses the authorities of OpenSSL.
if ($authority = getenv('REDIS_CA')) {
    putenv("SSL_CERT_FILE=$authority");
}

serve(function () {
    [$host, $port] = find_server();
    $client = new Redis();
    $client->connect(with_scheme($host), (int) $port);
    if ($password = getenv('REDIS_PASSWORD')) {
        $client->auth($password);
    }
    return $client;
});
