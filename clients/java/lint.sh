#!/usr/bin/env bash
# Checks the format and the style, and compiles with warnings as errors. `mvn -f lint.xml spotless:apply` formats.
set -euo pipefail
cd "$(dirname "$0")"

MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" \
    mvn --batch-mode --quiet --file lint.xml spotless:check checkstyle:check
./build.sh >/dev/null
