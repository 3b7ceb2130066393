#!/usr/bin/env bash
# Tests the shipped scripts, the images with buildah, and the manifest in a stand-in for Kubernetes. The last two need root.
# REDISLOCK_MODULE is the module to load, and REDISLOCK_SERVERS names the servers.
#
# run.sh [ARGUMENT...]            runs the tests and three scenes. The arguments go to pytest
# run.sh --release [ARGUMENT...]  also runs the slow tests of the images, with the archives of target/dist
# run.sh --scenes [WORD...]       runs all scenes, or some (--help). Those of an upgrade need `make variants`
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python

as_root=()
[[ $(id -u) == 0 ]] || as_root=(sudo --preserve-env env "PATH=$PATH" PYTHONDONTWRITEBYTECODE=1)
python=(env PYTHONPATH=tests:tests/dist python)
pytest=("${python[@]}" -m pytest)
scenes=("${as_root[@]}" "${python[@]}" tests/containers/run_scenes.py)
unprivileged=(tests/containers/test_manifest.py tests/containers/test_hooks.py)
images=(tests/containers/test_images.py)

case ${1:-} in
--scenes) exec "${scenes[@]}" "${@:2}" ;;
--release)
    shift
    export REDISLOCK_ARCHIVES=${CARGO_TARGET_DIR:-target}/dist
    images+=(tests/containers/test_release_images.py)
    ;;
esac

if ! "${as_root[@]}" unshare --mount --net --pid --fork mount -t tmpfs none /mnt 2>/dev/null; then
    echo "containers: the images and scenes are NOT TESTED: this machine allows no mounts, as is usual in containers" >&2
    [[ ${CI:-} != true ]] || exit 1
    exec "${pytest[@]}" "${unprivileged[@]}" "$@"
fi

# Both mostly wait, so they run side by side.
status=0
"${pytest[@]}" "${unprivileged[@]}" "$@" &
"${scenes[@]}" node_dies without_its_volume dies_in_the_promotion || status=1
wait $! || status=1

"${as_root[@]}" "${pytest[@]}" "${images[@]}" "$@"
exit "$status"
