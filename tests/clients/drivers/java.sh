#!/usr/bin/env bash
set -euo pipefail
classpath=$(clients/java/build.sh)

# Java sizes its thread pools by the number of processors, and production machines have more than two.
options="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:ActiveProcessorCount=8"
for library in lettuce jedis; do
    echo "java-$library java $options -cp $classpath redislock.tests.SuiteDriver $library"
done
