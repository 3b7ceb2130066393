#!/usr/bin/env bash
# Tests the jars on each server of REDISLOCK_SERVERS. A word after the command selects the classes whose name has it.
# Without one, it also installs the jars as the README says, and runs installed.sh.
# REDISLOCK_LATEST=yes takes the newest releases of the libraries.
# With a JAVA_HOME of Java 21 or later, the tests' other threads are virtual threads.
set -euo pipefail
cd "$(dirname "$0")"
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}"

if [[ ${REDISLOCK_LATEST:-} == yes ]]; then
    LATEST_VERSIONS=$(./latest.sh)
    export LATEST_VERSIONS
    echo "The newest libraries: $LATEST_VERSIONS"
fi

classpath=$(./build.sh)
IFS=, read -ra servers <<<"${REDISLOCK_SERVERS:-default}"

if [[ $# != 0 ]]; then
    for server in "${servers[@]}"; do ./junit.sh "$server" "$classpath" ".*$1.*"; done
    exit
fi

read -ra versions <<<"${LATEST_VERSIONS:-}"
mvn --batch-mode --quiet "${versions[@]}" install

# The tests wait most of their time, so two groups run side by side, each on its own ports.
log=../../target/clients-java/installed.log
FIRST_PORT=10700 ./installed.sh "${servers[0]}" "$classpath" >"$log" 2>&1 &
installed=$!

status=0
run_classes() { # SERVER PATTERN
    if ! ./junit.sh "$1" "$classpath" "$2"; then
        echo "FAILED: the Java tests on $1"
        status=1
    fi
}

# installed.sh runs ReadmeTest.
run_classes "${servers[0]}" '(?!.*ReadmeTest).*'
for server in "${servers[@]:1}"; do
    # What these classes test does not depend on the server's version.
    run_classes "$server" '(?!.*(Burst|Cost|Double|FailFast|Failover|Listener|Matrix|OldLibrary|Outage|Readme|Reply|Scope|Stub|Shutdown)Test).*'
done

wait "$installed" || status=$?
cat "$log"
exit "$status"
