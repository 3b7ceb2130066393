#!/usr/bin/env bash
# What THOROUGH=yes adds to test.sh: older libraries, Python without the GIL, the slow tests, and the two ways to install.
# REDISLOCK_MODULE is the module to load, and the first of REDISLOCK_SERVERS is the server.
set -euo pipefail
target=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")/python-versions
for path in REDISLOCK_MODULE REDISLOCK_SERVERS_DIR; do
    [[ -z ${!path:-} ]] || export "$path=$(realpath "${!path}")"
done
servers=${REDISLOCK_SERVERS:-default}
export REDISLOCK_SERVERS=${servers%%,*}
export PIP_QUIET=1 PIP_DISABLE_PIP_VERSION_CHECK=1

# shellcheck source=scripts/python.sh
. "$(dirname "$0")/../../scripts/python.sh"
cd "$(dirname "$0")"
package=$PWD

NEWEST=('pytest>=9.2,<10' 'pytest-xdist>=3.9,<4' 'redis>=8.2.1,<9' 'valkey>=6.2,<7')

# The steps below change the environment, so each run begins with a new one.
rm -rf "$target" "$python_environments/versions"
mkdir -p "$target"
use_separate_python versions "${NEWEST[@]}" 'eventlet>=0.41.4,<1' 'gevent>=26.9'

# The tests of the README's first lock run in a folder of their own, so they find only the installed package.
run_tests() {
    (cd "$target" && pytest -q -p no:cacheprovider "$package/tests" "$@")
}

echo "python: the newest libraries, and the package from a git URL"
from_git=$(grep -o 'pip install "git+[^"]*"' README.md)
URL=file://$(git rev-parse --show-toplevel) bash -c "$from_git"
run_tests -k 'test_documentation and test_readme'
pip uninstall --yes redislock

echo "python: the newest libraries, the package from a wheel, and the slow tests"
pip wheel --no-deps --wheel-dir "$target/dist" .
pip install --no-compile "$target"/dist/redislock-*.whl
run_tests --numprocesses 4 --dist worksteal -m slow

for version in 6.4.0 7.4.0; do
    echo "python: the client-side cache of redis-py $version"
    pip install --no-compile "redis==$version"
    run_tests -k client_side_cache
done

for version in 6.4.0 7.1.0; do
    echo "python: redis-py $version, which prints its passwords"
    pip install --no-compile "redis==$version"
    run_tests --numprocesses 4 -k test_passwords
done

echo "python: the oldest libraries"
pip install --no-compile redis==5.0.2 valkey==6.0.0 'freezegun>=1.5,<2' 'time-machine>=3.6,<4'
# The frameworks have their own demands on redis-py, and test.sh has run them.
# After a failover, this version's cluster client drops nodes without closing them. Their finalizers warn, and raise an
# error if the event loop has ended by then. test.sh checks for leaks.
warnings='error
ignore::ResourceWarning
ignore:.*AbstractConnection.__del__:pytest.PytestUnraisableExceptionWarning'
run_tests --numprocesses 4 --dist worksteal --override-ini "filterwarnings=$warnings" \
    -m 'not slow' \
    -k 'not (test_django or test_redbeat or test_gevent or test_fakeredis or test_fastapi or test_matrix)'

if ! command -v micromamba >/dev/null; then
    echo "NOT TESTED: Python without the GIL comes from conda-forge, which needs micromamba"
    [[ ${CI:-} != true ]]
    exit
fi

echo "python: without the GIL, which changes when an object is freed"
# conda-forge has no such build of Python 3.15 yet.
prefix=$target-free-threaded
[[ -x $prefix/bin/python ]] ||
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge python-freethreading=3.14 pip
export PATH=$prefix/bin:$PATH

pip install --no-compile "${NEWEST[@]}"
pip install --no-compile --no-deps --force-reinstall --ignore-requires-python "$target"/dist/redislock-*.whl
run_tests -k test_dropping
