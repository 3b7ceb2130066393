#!/usr/bin/env bash
# Tests the jars on each server of REDISLOCK_SERVERS. A word after the command selects the classes whose name has it.
# With a JAVA_HOME of Java 21 or later, the tests' other threads are virtual threads.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)
classpath=$(./build.sh)
IFS=, read -ra servers <<<"${REDISLOCK_SERVERS:-default}"
for server in "${servers[@]}"; do
    "${JAVA_HOME:+$JAVA_HOME/bin/}java" -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$classpath" \
        -Dserver="${REDISLOCK_SERVERS_DIR:-$root/target/servers}/$server/redis-server" \
        -Dmodule="${REDISLOCK_MODULE:-$root/target/release/libredislock.so}" \
        -Djunit.jupiter.execution.timeout.default=3m \
        -Djunit.jupiter.execution.timeout.thread.mode.default=separate_thread \
        org.junit.platform.console.ConsoleLauncher execute --disable-banner --fail-if-no-tests --disable-ansi-colors \
        --select-package redislock.tests --include-classname ".*${1:-}.*"
done
