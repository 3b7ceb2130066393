#!/usr/bin/env bash
# Tests the images with buildah, and the Kubernetes manifests without a cluster. The images need root.
# REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names the servers; arguments go to pytest.
# With --release, the images have the archives of target/dist, and the slow tests run, too.
set -euo pipefail
cd "$(dirname "$0")/../.."
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/containers
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
export PATH=$environment/bin:$PATH PYTHONDONTWRITEBYTECODE=1
pip install --quiet --no-compile --disable-pip-version-check --requirement tests/containers/requirements.txt

python=(tests/containers tests/dist scripts/version.py)
ruff check --no-cache --config clients/python/pyproject.toml "${python[@]}"
ruff format --no-cache --config clients/python/pyproject.toml --check "${python[@]}"
mypy --strict --cache-dir "$environment/mypy" "${python[@]}"
check-jsonschema --builtin-schema vendor.compose-spec compose.yaml
check-jsonschema --builtin-schema vendor.github-issue-forms .github/ISSUE_TEMPLATE/*.yml

as_root=()
[[ $(id -u) == 0 ]] || as_root=(sudo --preserve-env env "PATH=$PATH")
pytest=(env PYTHONPATH=tests/dist pytest -p no:cacheprovider --rootdir tests/containers)
images=(tests/containers/test_images.py)

if [[ ${1:-} == --release ]]; then
    shift
    export REDISLOCK_ARCHIVES=${CARGO_TARGET_DIR:-target}/dist
    images+=(tests/containers/test_release_images.py)
fi

"${pytest[@]}" tests/containers/test_kubernetes.py "$@"

if ! "${as_root[@]}" unshare --mount --net --pid --fork mount -t tmpfs none /mnt 2>/dev/null; then
    echo "containers: the images are NOT TESTED: this machine does not allow mounts, as is usual in containers" >&2
    exit 0
fi
"${as_root[@]}" "${pytest[@]}" "${images[@]}" "$@"
