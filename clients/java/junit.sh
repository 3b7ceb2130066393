#!/usr/bin/env bash
# junit.sh SERVER CLASSPATH PATTERN [OPTION...]: runs the test classes whose name matches, in the order of their names.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)
export REDISLOCK_SERVERS=$1

# Java sizes its thread pools by the number of processors, and production machines have more than two.
# The tests cause trouble on purpose. Those that expect a log line add a handler of their own.
# shellcheck disable=SC2016 # the $ is part of a class's name
exec "${JAVA_HOME:+$JAVA_HOME/bin/}java" -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:ActiveProcessorCount=8 -cp "$2" \
    -Dserver="${REDISLOCK_SERVERS_DIR:-$root/target/servers}/$1/redis-server" \
    -Dmodule="${REDISLOCK_MODULE:-$root/target/release/libredislock.so}" \
    -Djava.util.logging.config.file=/dev/null \
    -Djunit.jupiter.execution.timeout.default=6m \
    -Djunit.jupiter.execution.timeout.thread.mode.default=separate_thread \
    -Djunit.jupiter.testclass.order.default='org.junit.jupiter.api.ClassOrderer$ClassName' \
    org.junit.platform.console.ConsoleLauncher execute --disable-banner --fail-if-no-tests --disable-ansi-colors \
    --select-package redislock.tests --include-classname "$3" "${@:4}"
