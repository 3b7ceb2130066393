#!/usr/bin/env bash
# Prints the folder of a JDK 25 or later: one that is installed, or else one that micromamba gets.
# If there is none, it warns and prints nothing. With CI=true that is a failure.
set -euo pipefail
cd "$(dirname "$0")/../.."

VERSION=25
DOWNLOADED=$PWD/target/jdk

# Linux distributions and the vendors' packages install JDKs in /usr/lib/jvm.
for jdk in "${JAVA_HOME:-}" /usr/lib/jvm/* "$DOWNLOADED/lib/jvm"; do
    [[ -x $jdk/bin/java && -f $jdk/release ]] || continue

    version=$(sed -nE 's/^JAVA_VERSION="([0-9]+).*/\1/p' "$jdk/release")
    if ((version >= VERSION)); then
        echo "$jdk"
        exit
    fi
done

if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$DOWNLOADED" --override-channels --channel conda-forge "openjdk=$VERSION" >&2
    echo "$DOWNLOADED/lib/jvm"
    exit
fi

echo "Left out: the tests of threads and class loaders on JDK $VERSION. Install that JDK, or micromamba." >&2
[[ ${CI:-} != true ]]
