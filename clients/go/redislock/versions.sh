# shellcheck shell=bash
# The oldest and the newest go-redis that the package is tested with. Put one of these before a `go` command.
# go.mod names the oldest, because Go would upgrade each user's go-redis to that version. newest.mod names the newest.

newest_modules=newest.mod

with_oldest() { GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath" "$@"; }
with_newest() { GOFLAGS="${GOFLAGS:-} -buildvcs=false -modfile=$newest_modules" "$@"; }
