#!/usr/bin/env bash
# Builds the jars and the tests below target/, with warnings as errors. Prints their class path, libraries included.
set -euo pipefail
cd "$(dirname "$0")"
built=$(cd ../.. && pwd)/target/clients-java/redislock-tests
read -ra versions <<<"${LATEST_VERSIONS:-}"

# Several suites call this script, and Maven needs seconds to find that nothing has changed.
inputs=$(
    echo "$built ${JAVA_HOME:-} ${LATEST_VERSIONS:-}"
    find build.sh pom.xml client spring tests ../../LICENSE-* -type f -printf '%p %s %C@\n' | sort
)

is_up_to_date() {
    [[ -f $built/inputs && $(cat "$built/inputs") == "$inputs" ]] &&
        tr : '\0' <"$built/classpath" | xargs -0 ls "$built/test-classes" >/dev/null 2>&1
}

if ! is_up_to_date; then
    rm -f "$built/inputs"
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" \
        mvn --batch-mode --quiet -Ptests -DskipTests -Dmaven.compiler.failOnWarning "${versions[@]}" package >&2
    echo "$inputs" >"$built/inputs"
fi

echo "$built/test-classes:$(cat "$built/classpath")"
