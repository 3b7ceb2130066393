#!/usr/bin/env bash
# jdk.sh VERSION: prints the folder of that JDK: one that is installed, or else one that micromamba gets.
# If there is none, it warns and prints nothing. With CI=true that is a failure.
set -euo pipefail
cd "$(dirname "$0")/../.."

version=$1
downloaded=$PWD/target/jdk-$version

# Linux distributions and the vendors' packages install JDKs in /usr/lib/jvm.
for jdk in "${JAVA_HOME:-}" /usr/lib/jvm/* "$downloaded/lib/jvm"; do
    if [[ -x $jdk/bin/java ]] && grep -qs "^JAVA_VERSION=\"${version}[.\"]" "$jdk/release"; then
        echo "$jdk"
        exit
    fi
done

if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$downloaded" --override-channels --channel conda-forge "openjdk=$version" >&2
    echo "$downloaded/lib/jvm"
    exit
fi

echo "Left out: the tests on JDK $version. Install that JDK, or micromamba." >&2
[[ ${CI:-} != true ]]
