#!/usr/bin/env bash
# Tests the shipped scripts, the images with buildah, the recommended setup in network namespaces, and the manifest in a
# stand-in for Kubernetes. The last three need root.
# REDISLOCK_MODULE is the module to load, and REDISLOCK_SERVERS names the servers.
#
# run.sh [ARGUMENT...]            runs the tests and three scenes. The arguments go to pytest; -k selects among all scenes
# run.sh --release [ARGUMENT...]  also runs the slow tests of the images, with the archives of target/dist
# run.sh --scenes [WORD...]       runs all scenes, or those with a WORD in their name. An upgrade needs `make variants`.
#     --jobs N                    so many at once (4)
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
# shellcheck source=scripts/results.sh
. scripts/results.sh
PYTHONPATH+=:$PWD/tests/dist

USUAL_SCENES="node_dies or without_its_volume or dies_in_the_promotion"
unprivileged=(tests/containers/test_{manifest,hooks,start_wait,charts,judge}.py)
privileged=(tests/containers/test_{images,addresses}.py)

as_root=()
[[ $(id -u) == 0 ]] || as_root=(sudo --preserve-env env "PATH=$PATH" "PYTHONPATH=$PYTHONPATH" PYTHONDONTWRITEBYTECODE=1)

# With -rP, the report has the history checker's verdicts.
scenes=("${as_root[@]}" pytest tests/containers/test_scenes.py -raP --maxschedchunk 1)

run_scenes() { # ARGUMENT...
    local selection='' options=()

    while (($#)); do
        case $1 in
        --jobs) options+=(--numprocesses "$2") && shift ;;
        -*) options+=("${1/#--jobs=/--numprocesses=}") ;;
        *) selection+=${selection:+ or }$1 ;;
        esac
        shift
    done

    exec "${scenes[@]}" --numprocesses 4 -k "$selection" "${options[@]}"
}

case ${1:-} in
--scenes) run_scenes "${@:2}" ;;
--release)
    shift
    export REDISLOCK_ARCHIVES=${CARGO_TARGET_DIR:-target}/dist
    privileged+=(tests/containers/test_release_images.py)
    ;;
esac

if ! "${as_root[@]}" unshare --mount --net --pid --fork mount -t tmpfs none /mnt 2>/dev/null; then
    echo "containers: the images, namespaces and scenes are NOT TESTED: this machine allows no mounts, as is usual in containers" >&2
    [[ ${CI:-} != true ]] || exit 1
    exec pytest "${unprivileged[@]}" "$@"
fi

# Both mostly wait, so they run side by side. A -k among the arguments replaces the first one.
pytest "${unprivileged[@]}" "$@" &
run_part "${scenes[@]}" --numprocesses 3 -k "$USUAL_SCENES" "$@"
run_part wait $!

run_part "${as_root[@]}" pytest "${privileged[@]}" "$@"
exit "$result"
