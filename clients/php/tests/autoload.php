<?php

// Loads the package from this checkout, and the libraries from Debian's folders when they are first used.

declare(strict_types=1);

spl_autoload_register(function (string $class): void {
    $path = strtr($class, '\\', '/');

    $isInLibrary = preg_match('~^(?<library>Predis|Illuminate|Symfony/\w+/\w+)/~', $path, $parts);
    if ($isInLibrary && stream_resolve_include_path("$parts[library]/autoload.php")) {
        require_once "$parts[library]/autoload.php";
    }

    $file = strtr("$path.php", ['Redislock/Tests/' => __DIR__ . '/', 'Redislock/' => __DIR__ . '/../src/']);
    if (str_starts_with($path, 'Redislock/') && is_file($file)) {
        require $file;
    }
});
