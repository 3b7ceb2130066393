#!/usr/bin/env bash
set -euo pipefail
# With the Makefile's choice of packages and features, cargo builds no library again.
read -ra workspace < <(sed -n 's/^WORKSPACE := //p' Makefile)
cargo build --quiet "${workspace[@]}" --example driver
printf 'rust %q\n' "$(realpath "${CARGO_TARGET_DIR:-target}")/debug/examples/driver"
