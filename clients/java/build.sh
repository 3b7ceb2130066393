#!/usr/bin/env bash
# Builds the jars and the tests below target/, with warnings as errors. Prints their class path, libraries included.
set -euo pipefail
cd "$(dirname "$0")"
built=$(cd ../.. && pwd)/target/clients-java/redislock-tests
read -ra versions <<<"${LATEST_VERSIONS:-}"
MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" \
    mvn --batch-mode --quiet -Ptests -DskipTests -Dmaven.compiler.failOnWarning "${versions[@]}" package >&2
echo "$built/test-classes:$(cat "$built/classpath")"
