# shellcheck shell=bash
# Installs the Python libraries of run.sh and lint.sh, and puts them on the path. Source it in the repository's root.
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/containers
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
export PATH=$environment/bin:$PATH PYTHONDONTWRITEBYTECODE=1
pip install --quiet --no-compile --disable-pip-version-check --requirement tests/containers/requirements.txt
