<?php

// Loads the package from this checkout, and the libraries from Debian's folders when they are first used.

declare(strict_types=1);

spl_autoload_register(function (string $class): void {
    $path = strtr($class, '\\', '/');

    foreach (['Predis/', 'Illuminate/', 'Symfony/Component/Lock/'] as $library) {
        if (str_starts_with($path, $library)) {
            require_once "{$library}autoload.php";
        }
    }

    $file = strtr("$path.php", ['Redislock/Tests/' => __DIR__ . '/', 'Redislock/' => __DIR__ . '/../src/']);
    if (str_starts_with($path, 'Redislock/') && is_file($file)) {
        require $file;
    }
});
