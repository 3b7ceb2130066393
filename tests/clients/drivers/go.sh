#!/usr/bin/env bash
# Builds the driver of the package for Go.
set -euo pipefail
driver=$PWD/target/clients-go/driver
go build -C clients/go/redislock -race -o "$driver" ./internal/driver
printf 'go env GORACE=halt_on_error=1 %q\n' "$driver"
