#!/usr/bin/env bash
# Checks the style and the metadata.
set -euo pipefail
cd "$(dirname "$0")"

phpcs -q
# An archive has no tag to take its version from, so composer.json names it.
composer validate --quiet --no-interaction --strict --no-check-version
