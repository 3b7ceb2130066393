# shellcheck shell=bash
# The oldest and the newest Go and go-redis that the package is tested with. Put one of these before a `go` command,
# which downloads that toolchain from the module proxy. go.mod names the oldest go-redis, and newest.mod the newest.

newest_modules=newest.mod

with_oldest() { GOTOOLCHAIN=go1.24.0 GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath" "$@"; }
with_newest() { GOTOOLCHAIN=go1.27.5 GOFLAGS="${GOFLAGS:-} -buildvcs=false -modfile=$newest_modules" "$@"; }
