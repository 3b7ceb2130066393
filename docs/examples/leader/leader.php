<?php

// One leader among many processes. Run this command in several terminals, and stop the one that leads:
//
//     php -d auto_prepend_file=vendor/autoload.php leader.php redis://127.0.0.1:6379
//
// See "A leader" in docs/patterns.md.

declare(strict_types=1);

// The loop below renews only between the steps, so keep each step well below the TTL of 30 seconds.
function doOneStep(): void
{
    echo "leading\n";
    usleep(200_000);
}

$url = parse_url($argv[1]);
$locks = new Redislock\Locks(function () use ($url) {
    $redis = new Redis();
    $redis->connect($url['host'], $url['port'], 0, null, 0, 0, array_filter(['auth' => $url['pass'] ?? null]));

    return $redis;
});
echo "waiting to lead\n";

// A wait may report a wrong port or password only when it ends, so this one starts again every 10 seconds.
while (true) {
    try {
        $locks->lock('lock:leader')->run(function (Redislock\Lock $lock) {
            while ($lock->renew()) {
                doOneStep();
            }
        }, wait: 10);
    } catch (Redislock\LockLost | Redislock\LockNotGranted) {
        // Queue again.
    } catch (Redislock\ServerError $error) {
        if (!$error->isTransient()) {
            throw $error;
        }

        error_log($error->getMessage());
    }
}
