#!/usr/bin/env bash
# Builds the Java contestants below $PACKAGES/java: the program `locks`, and versions.json.
set -euo pipefail
cd "$(dirname "$0")/../../.."
built=$(realpath -m "${PACKAGES:-target/peers}/java")
classpath=$(clients/java/build.sh)
javac -proc:none -Xlint:all,-classfile,-path -Werror -cp "$classpath" -d "$built" benches/{peers/java,failover}/*.java
# A heap that grows would add page faults to the first seconds of a measurement.
heap='-Xms256m -Xmn32m -XX:+AlwaysPreTouch'
printf '#!/usr/bin/env bash\nexec java %s -cp %q Contestants "$@"\n' "$heap" "$built:$classpath" >"$built/locks"
chmod +x "$built/locks"

version() { sed -E "s|.*/$1-([0-9.]*[0-9]).*|\1|" <<<"$classpath"; }
cat >"$built/versions.json" <<JSON
{
  "Java": "$(java --version | awk 'NR == 1 { print $2 }')",
  "Lettuce": "$(version lettuce-core)",
  "Jedis": "$(version jedis)",
  "Redisson": "$(version redisson)",
  "Spring Integration": "$(version spring-integration-redis)"
}
JSON
