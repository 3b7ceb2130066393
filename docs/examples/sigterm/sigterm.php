<?php

// Works until SIGTERM, and then releases its lock. It needs the extension pcntl. Run it with this command:
//
//     php -d auto_prepend_file=vendor/autoload.php sigterm.php redis://127.0.0.1:6379
//
// See "Is my lock released on SIGTERM?" in docs/patterns.md.

declare(strict_types=1);

function doOneStep(): void
{
    echo "working\n";
    usleep(50_000);
}

$url = parse_url($argv[1]);
$locks = new Redislock\Locks(function () use ($url) {
    $redis = new Redis();
    $redis->connect($url['host'], $url['port']);

    return $redis;
});

// Don't call exit in the handler, because that leaves the lock held.
$isStopping = false;
pcntl_async_signals(true);
pcntl_signal(SIGTERM, function () use (&$isStopping) {
    $isStopping = true;
});

$locks->lock('lock:report')->run(function (Redislock\Lock $lock) use (&$isStopping) {
    while (!$isStopping && $lock->renew()) {
        doOneStep();
    }
});
