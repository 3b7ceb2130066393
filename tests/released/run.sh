#!/usr/bin/env bash
# run.sh [PACKAGE...]: runs a release's own tests, from git and unchanged, against the packages of this checkout.
# expected.toml lists those that fail. It uses REDISLOCK_MODULE, and the first of REDISLOCK_SERVERS.
#   RELEASE  a version of scripts/releases.txt, or a commit; the last release by default
#   ONLY     runs only the tests with this word in their name; for Node.js and Java, in the name of their file
set -euo pipefail
here=$(realpath "$(dirname "$0")")
root=$(realpath "$here/../..")
work=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")/released
servers=${REDISLOCK_SERVERS:-default}
# shellcheck source=scripts/python.sh
. "$root/scripts/python.sh"
# shellcheck source=scripts/results.sh
. "$root/scripts/results.sh"

REDISLOCK_MODULE=$(realpath -e "${REDISLOCK_MODULE:-$root/target/release/libredislock.so}")
REDISLOCK_SERVERS_DIR=$(realpath -e "${REDISLOCK_SERVERS_DIR:-$root/target/servers}")
export REDISLOCK_MODULE REDISLOCK_SERVERS_DIR REDISLOCK_SERVERS=${servers%%,*} ONLY=${ONLY:-}

# `release` is the version, if the commit has one. expected.toml names releases by it.
release=${RELEASE:-$(awk 'END { print $1 }' "$root/scripts/releases.txt")}
commit=$release
while read -r its_version its_commit; do
    if [[ $release == "$its_version" || $release == "$its_commit"* ]]; then
        release=$its_version
        commit=$its_commit
    fi
done < <(grep -v '^#' "$root/scripts/releases.txt")

# Replaces these paths below the current folder by the release's. A README counts as a test, since its examples run.
take_from_release() {
    local paths=("${@/#/${PWD#"$tree/"}/}")

    git -C "$root" ls-files -z --cached --others --exclude-standard -- "${paths[@]}" | (cd "$tree" && xargs -0 rm -f)
    git -C "$root" archive "$commit" -- "${paths[@]}" | tar --extract --touch --directory "$tree"
}

# pytest exits with 1 if a test has failed, and with 5 if ONLY selects none.
run_pytest() { # ARGUMENT...
    pytest --numprocesses "$(pytest_workers 4)" --dist worksteal -k "$ONLY" --junit-xml "$reports/pytest.xml" "$@" || (($? == 1 || $? == NO_TEST))
}

# Each of the following functions writes to $reports. It fails if the tests can't run, but not if one of them fails.

test_python() {
    cd clients/python
    take_from_release tests README.md ../../tests/kit

    while read -r old new; do
        [[ ! -e src/redislock/$old.py ]] || continue
        echo "import importlib, sys; sys.modules[__name__] = importlib.import_module('redislock.$new')" \
            >"src/redislock/$old.py"
    done < <(sed '/^#/d' "$here/moved-modules.txt")

    # This copy, with the moved modules, hides the package of the shared environment.
    use_python
    pip install --quiet --disable-pip-version-check --no-compile --no-deps --target installed .
    export PYTHONPATH=$PWD/installed

    run_pytest
}

test_node() {
    cd clients/node
    take_from_release test README.md
    export REDISLOCK_ROOT=$tree npm_config_prefer_offline=true
    npm pack --loglevel=error

    mkdir installed
    mv test installed
    cd installed
    echo '{ "private": true, "type": "module" }' >package.json
    npm install --no-audit --no-fund ../redislock-client-*.tgz
    node test/readme.mjs ../README.md current
    node test/readme.mjs test/released.md released
    ../node_modules/.bin/tsc --project test

    # shellcheck disable=SC2016 # sh expands them
    run_file='node --test --test-force-exit --test-timeout=300000 --test-reporter=tap "test/dist/$0" >"$REPORTS/$0.tap"'
    find test/dist -name "*$ONLY*" \( -name '*.test.js' -o -name '*.scene.js' \) -printf '%P\n' |
        REPORTS=$reports xargs -r -P 3 -n 1 sh -c "$run_file" || (($? == 123))
}

test_go() {
    cd clients/go/redislock
    take_from_release '*_test.go' README.md
    # shellcheck source=clients/go/redislock/versions.sh
    . ./versions.sh

    with_oldest go test -vet off -list "${ONLY:-.}" . >"$reports/tests.go-test"
    local command=(with_oldest go test -vet off -v -count 1 -timeout 30m -parallel 12)

    # Two subtests fail while they hold a key, for which the next one would wait for ever. So each runs alone.
    local parent=TestTheProgramDecidesWhetherACallIsRepeated
    "${command[@]}" -run "$ONLY" -skip "$parent/^(no_retries|short_timeout)$" . >>"$reports/tests.go-test" || true
    for subtest in no_retries short_timeout; do
        [[ $parent == *"$ONLY"* ]] || continue
        "${command[@]}" -run "$parent/^$subtest$" . | grep "$parent/" >>"$reports/tests.go-test" || true
    done
}

junit() { # NAME CLASSPATH
    ./junit.sh "$REDISLOCK_SERVERS" "$2" "(?=.*Test).*$ONLY.*" || [[ -n $ONLY || $? == 1 ]]
    mv TEST-junit-jupiter.xml "$reports/$1.xml"
}

test_java() {
    cd clients/java
    take_from_release tests/src shop README.md junit.sh
    # The shop of the release must use the jars of this checkout.
    version=$(grep -m 1 "<version>" pom.xml)
    sed -i "/redislock-spring/{n;s#.*#$version#}" shop/pom.xml
    sed -i 's/--disable-banner/& --reports-dir ./' junit.sh
    export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}"

    classpath=$(./build.sh)
    junit tests "$classpath"

    cp tests/src/test/java/redislock/tests/{Readme,Server,Support}.java shop/src/test/java/redislock/tests
    mvn --batch-mode --quiet install
    mvn --batch-mode --quiet --file shop --activate-profiles newest test-compile dependency:build-classpath \
        -Dmdep.outputFile=classpath

    # From 0.9.4 on, one test starts the shop from its executable jar, on a newer JDK.
    if [[ -f shop/src/test/java/redislock/tests/PackedJarTest.java ]]; then
        mvn --batch-mode --quiet --file shop --activate-profiles newest jar:jar spring-boot:repackage
        NEWER_JDK=$("$root/clients/java/newer-jdk.sh")
        export NEWER_JDK PACKED_JAR=$PWD/shop/target/shop-1.jar
    fi

    junit shop "$PWD/shop/target/classes:$PWD/shop/target/test-classes:$(cat shop/classpath)"
}

test_php() {
    cd clients/php
    take_from_release tests README.md ../../tests/kit

    # Up to 0.7.0, these tests had a runner of their own.
    if [[ -f tests/run.py ]]; then
        REPORTS=$reports PYTHONPATH=tests:../../tests python3 -B "$here/php.py" "$ONLY"
        return
    fi

    use_python
    REDISLOCK_PHP_PROGRAMS=$("$root/clients/php/tests/debian-php.sh" sid)
    export REDISLOCK_PHP_PROGRAMS PHPUNIT_REPORTS=$reports PYTHONPATH=$tree/tests
    run_pytest tests
}

test_rust() {
    cd clients/rust
    take_from_release tests ../../crates/redlock/{tests,examples}

    local programs=(client released coordinator)

    if git -C "$root" cat-file -e "$commit:crates/engine" 2>/dev/null; then
        take_from_release ../../crates/engine/{tests,examples,README.md} ../../crates/redlock/README.md
        programs+=(redlock)
    else
        # The release's tests of the engine import it as redislock_redlock, so they check that crate's re-export. Today's
        # have the same names.
        rm -r ../../crates/engine/{tests,examples}
        cargo add --quiet --offline --package redislock-redlock --dev proptest
    fi

    # In the checkout's own target folder, cargo would later take these tests for today's.
    export CARGO_TARGET_DIR=$work/cargo
    local flags=(--workspace --features "redislock-client/blocking,redislock-client/tls")
    local command=(cargo test "${flags[@]}")

    # Some tests run the CLI.
    cargo build "${flags[@]}" --bins --test client

    for program in "${programs[@]}"; do
        "${command[@]}" --test "$program" -- "$ONLY" --skip soak:: --list >"$reports/$program.cargo-test"
        "${command[@]}" --test "$program" -- "$ONLY" --skip soak:: >>"$reports/$program.cargo-test" || true
    done
}

if (($# != 1)); then
    (($#)) || set -- python node go java php rust
    for package in "$@"; do run_part "$0" "$package"; done
    exit "$result"
fi

package=$1
if ! declare -F "test_$package" >/dev/null; then
    echo "unknown package '$package': use python, node, go, java, php or rust" >&2
    exit 2
fi

tree=$work/$package/tree
reports=$work/$package/reports
rm -rf "$tree" "$reports"
mkdir -p "$tree" "$reports"
git -C "$root" ls-files -z --cached --others --exclude-standard |
    tar --create --directory "$root" --ignore-failed-read --null --files-from - |
    tar --extract --touch --directory "$tree"

cd "$tree"
trap 'echo "FAILED $package: the tests of $release did not run to their end"' EXIT
"test_$package"
trap - EXIT

python3 -B "$here/judge.py" "$package" "$reports" "$release"
