<?php

// An application process for the tests in Python. It runs each line of its input, and answers with a line of JSON.

declare(strict_types=1);

require __DIR__ . '/autoload.php';

while ($line = fgets(STDIN)) {
    try {
        $answer = ['value' => eval(json_decode($line) . ';')];
    } catch (Throwable $error) {
        // Symfony wraps the errors of a store.
        $cause = $error instanceof Redislock\ServerError ? $error : $error->getPrevious();
        $isTransient = $cause instanceof Redislock\ServerError && $cause->isTransient();
        $answer = ['error' => "$error", 'transient' => $isTransient];
    }

    echo json_encode($answer, JSON_INVALID_UTF8_SUBSTITUTE), "\n";
}
