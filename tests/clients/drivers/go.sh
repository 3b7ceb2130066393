#!/usr/bin/env bash
# Builds the driver of the package for Go.
set -euo pipefail
driver=$PWD/target/clients-go/driver

cd clients/go/redislock
# shellcheck source=clients/go/redislock/versions.sh
. ./versions.sh
with_newest go build -race -o "$driver" ./internal/driver

printf 'go env GORACE=halt_on_error=1 %q\n' "$driver"
