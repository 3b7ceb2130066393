#!/usr/bin/env bash
set -euo pipefail
for library in phpredis predis; do
    printf 'php-%s php -d display_errors=stderr %q %s\n' "$library" "$PWD/tests/clients/drivers/php.php" "$library"
done
