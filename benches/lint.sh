#!/usr/bin/env bash
# Compiles and checks the contestants in Go and Java. The linters of the other languages cover this folder by themselves.
set -euo pipefail
cd "$(dirname "$0")/.."

unformatted=$(gofmt -l benches)
if [[ -n $unformatted ]]; then
    echo "gofmt would change: $unformatted" >&2
    exit 1
fi

go vet -C benches/peers/go .
benches/peers/java/build.sh
