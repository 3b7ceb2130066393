#!/usr/bin/env bash
# Checks the format, the module files and the code.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=clients/go/redislock/versions.sh
. ./versions.sh

gofmt -d .
with_oldest go mod tidy -diff
with_newest go mod tidy -diff
# With the same flag as the tests, the libraries are compiled once.
with_newest go vet -race ./...
