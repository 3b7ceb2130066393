#!/usr/bin/env bash
# Installs the package into a fresh environment below the target folder, and runs its tests and the build.
# REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names some of the servers; arguments go to pytest.
# It uses only the first of those servers, unless THOROUGH=yes.
# With REDISLOCK_LATEST=yes it takes the newest client libraries.
set -euo pipefail
environment=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")/python
for path in REDISLOCK_MODULE REDISLOCK_SERVERS_DIR; do
    [[ -z ${!path:-} ]] || export "$path=$(realpath "${!path}")"
done
servers=${REDISLOCK_SERVERS:-default}
[[ ${THOROUGH:-} == yes ]] || export REDISLOCK_SERVERS=${servers%%,*}
cd "$(dirname "$0")"
rm -rf "$environment"
python3 -m venv "$environment"
export PATH=$environment/bin:$PATH
# The tests start Python many times, and only the first one has to compile the libraries.
unset PYTHONDONTWRITEBYTECODE
pip install --quiet --disable-pip-version-check --no-compile '.[test]'
if [[ ${REDISLOCK_LATEST:-} == yes ]]; then
    pip install --quiet --disable-pip-version-check --no-compile --upgrade \
        celery-redbeat django-redis fakeredis gevent redis valkey
fi

pytest -p no:cacheprovider --numprocesses 4 --dist worksteal -m 'not slow' "$@"
hatchling build --directory "$environment/dist"
