#!/usr/bin/env bash
# What each change must keep working on other platforms, without a slow optimized build: the module and the Rust client
# compile for macOS, and the module runs on ARM. run.sh tests the files of a release.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/platforms.sh
. scripts/platforms.sh
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Neither is needed here, and both take time.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false
unoptimized=(--config profile.dev.package.redislock-core.opt-level=0)

# The module is chosen alone, as in its build below. So cargo builds bindgen only once.
for apple in aarch64-apple-darwin x86_64-apple-darwin; do
    scripts/cross.sh check "$apple" --quiet "${unoptimized[@]}" --package redislock
    scripts/cross.sh check "$apple" --quiet --package redislock-client --features blocking,tls
done

platform=arm64-glibc
scripts/cross.sh build "$(zig_target $platform)" --quiet "${unoptimized[@]}" --package redislock
tests/dist/server.sh $platform

export FOREIGN_PLATFORM=$platform
FOREIGN_MODULE=$target/cross/$(rust_target $platform)/debug/libredislock.so \
    pytest tests/dist/test_module.py tests/dist/test_scripts.py
