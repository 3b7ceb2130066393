#!/usr/bin/env bash
set -euo pipefail
classpath=$(clients/java/build.sh)
for library in lettuce jedis; do
    echo "java-$library java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp $classpath redislock.tests.SuiteDriver $library"
done
