#!/usr/bin/env bash
# installed.sh SERVER CLASSPATH: uses the jars that `mvn install` has installed in projects outside the checkout, with
# the newest libraries, and with THOROUGH=yes also the oldest. CLASSPATH is what build.sh prints.
set -euo pipefail
cd "$(dirname "$0")"
server=$1
classpath=$2
outside=$(mktemp -d)
trap 'rm -rf "$outside"' EXIT

maven() {
    mvn --batch-mode --quiet "$@"
}

echo "The first lock of the README"
mkdir "$outside/first"
lettuce=$(sed -nE 's|.*<lettuce.version>(.*)</.*|\1|p' pom.xml)
cat >"$outside/first/pom.xml" <<POM
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>first</groupId>
  <artifactId>first</artifactId>
  <version>1</version>
  <dependencies>
    $(sed -n '/^<dependency>/,/^<.dependency>/p' README.md)
    <dependency>
      <groupId>io.lettuce</groupId>
      <artifactId>lettuce-core</artifactId>
      <version>$lettuce</version>
    </dependency>
  </dependencies>
</project>
POM
maven --file "$outside/first" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath \
    -Dmdep.outputFile=classpath
README_CLASSPATH=$(cat "$outside/first/classpath") ./junit.sh "$server" "$classpath" '.*ReadmeTest'

test_shop() { # AGE
    age=$1
    echo "The shop with the $age Spring Boot"
    shop=$outside/$age
    cp -r shop "$shop"
    cp tests/src/test/java/redislock/tests/{Readme,Server,Support}.java "$shop/src/test/java/redislock/tests"

    versions=()
    if [[ $age == newest ]]; then
        read -ra versions <<<"${LATEST_VERSIONS:-}"
    fi
    maven --file "$shop" --activate-profiles "$age" "${versions[@]}" test-compile dependency:build-classpath \
        jar:jar spring-boot:repackage -Dmdep.outputFile=classpath
    PACKED_JAR=$shop/target/shop-1.jar \
        ./junit.sh "$server" "$shop/target/classes:$shop/target/test-classes:$(cat "$shop/classpath")" '.*Test.*'
}

test_shop newest
if [[ ${THOROUGH:-} != yes ]]; then
    exit 0
fi
test_shop oldest

echo "The installed client with the Lettuce and the Jedis of the oldest Spring Boot"
libraries='/(redislock-client|lettuce|netty|reactor|jedis|commons-pool)[^/]*jar$'
old=$(tr : '\n' <"$outside/oldest/classpath" | grep -E "$libraries" | paste -sd :)
rest=$(tr : '\n' <<<"$classpath" | grep -vE "$libraries" | paste -sd :)
./junit.sh "$server" "$old:$rest" '.*\.(ClientOptions|Connection|FailFast|Failover|Lease|Password|Waiting)Test'
