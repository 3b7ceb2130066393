# shellcheck shell=bash
# The virtual environments of all tests, linters and builds, in target/venvs. A script reads this file with `.`, and calls
# `use_python`. After that, python, pytest, ruff and mypy are on its PATH, and `redislock` and `kit` can be imported.

python_root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
python_environments=$(realpath -m "${CARGO_TARGET_DIR:-$python_root/target}")/venvs

# Activates the shared environment. It has scripts/requirements.txt, this checkout's client library with the libraries of
# its tests, and the given requirements. With REDISLOCK_LATEST=yes, those libraries have their newest versions.
# shellcheck disable=SC2120 # most scripts need nothing further
use_python() { # [REQUIREMENT...]
    local name=shared
    [[ ${REDISLOCK_LATEST:-} != yes ]] || name=latest-$(date +%F)

    use_separate_python "$name" --requirement "$python_root/scripts/requirements.txt" "$python_root/clients/python[test]"
    [[ $name == shared ]] || install_once "$name" --upgrade celery-redbeat django-redis eventlet fakeredis gevent redis valkey
    (($# == 0)) || install_once "$name" "$@"
}

# Activates an environment for other versions of the libraries than the shared one has.
use_separate_python() { # NAME PIP_ARGUMENT...
    install_once "$@" || return

    export PATH=$python_environments/$1/bin:$PATH PYTHONPATH=$python_root/tests
    # Nothing is compiled at the installation. So the first process that imports a library must keep its bytecode.
    unset PYTHONDONTWRITEBYTECODE
}

# Prints how many workers pytest gets for tests that mostly wait: five for each core, up to a limit.
pytest_workers() { # LIMIT
    local workers=$((5 * $(nproc)))
    echo $((workers < $1 ? workers : $1))
}

# Suites run concurrently, and a second installation would replace files that the first suite is using. So pip runs under a
# lock, and only if its input has changed.
install_once() ( # NAME PIP_ARGUMENT...
    local venv=$python_environments/$1 stamp input
    shift
    stamp=$venv/installed-$(cksum <<<"$*" | cut -d ' ' -f 1)
    input=$(checksum_of_input "$@")

    mkdir -p "$venv"
    exec 9>"$venv.lock"
    flock 9
    [[ $(cat "$stamp" 2>/dev/null) != "$input" ]] || exit 0

    [[ -x $venv/bin/pip && -x $venv/bin/python ]] || python3 -m venv --clear "$venv" || exit
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "$@" >&2 || exit
    echo "$input" >"$stamp"
)

# Covers the files among the arguments, and the client library if it is one of them.
checksum_of_input() { # PIP_ARGUMENT...
    local argument

    for argument; do
        if [[ $argument == */clients/python* ]]; then
            find "$python_root"/clients/python/{pyproject.toml,src} -type f -not -name '*.pyc' -exec cksum {} + | sort
        elif [[ -f $argument ]]; then
            cksum "$argument"
        fi
    done | cksum
}
