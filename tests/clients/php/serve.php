<?php

// Reads one step a line, runs it, and prints one answer a line. `tests/e2e/matrix.py` says what each step does.

declare(strict_types=1);

/** The host and the port of each Sentinel. */
function sentinels(): array
{
    return array_map(fn ($address) => explode(':', $address), explode(',', $_SERVER['argv'][2]));
}

/** Each step gets a new client, as each request of a web application does. */
function serve(callable $connect): void
{
    while (($line = fgets(STDIN)) !== false) {
        $words = json_decode($line);
        try {
            $client = $connect();
            $answer = ['ok' => match ($words[0]) {
                'put' => $client->set($words[1], $words[2]) ? null : throw new RuntimeException('SET has failed'),
                'get' => $client->get($words[1]) ?: null,
            }];
        } catch (Exception $error) {
            $answer = ['error' => $error::class . ': ' . $error->getMessage()];
        }
        echo json_encode($answer), "\n";
    }
}
