# shellcheck shell=bash
# Puts pytest and the libraries of this folder's tests on the path. Other scripts read this file with `.`.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

[[ -x $target/dist-python/bin/pip ]] || python3 -m venv "$target/dist-python"
export PATH=$target/dist-python/bin:$PATH PYTHONPATH=$PWD/tests PYTHONDONTWRITEBYTECODE=1
pip install --quiet --no-compile --disable-pip-version-check 'pytest>=9,<10' 'redis>=8,<9'

run_pytest() { # ARGUMENT...
    pytest -p no:cacheprovider --rootdir tests/dist "$@"
}
