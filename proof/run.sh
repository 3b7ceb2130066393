#!/usr/bin/env bash
# run.sh [traces]: replays histories of the Rust code in the model, and then proves the model. With `traces`, it does only
# the first. THOROUGH=yes adds histories with new seeds, and SEED=N adds those from the seed N on.
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ $* != "" && $* != traces ]]; then
    echo "usage: proof/run.sh [traces]" >&2
    exit 2
fi

# shellcheck source=scripts/python.sh
. scripts/python.sh
use_separate_python proof --requirement proof/requirements.txt

# The core's tests read SEED only in a thorough run.
[[ -z ${SEED:-} ]] || export THOROUGH=yes

# make names its job server to every command, but lets only another make use it. cargo would warn about that.
unset MAKEFLAGS MFLAGS

# With the flags of the other suites, cargo need not build anything again.
read -r -a packages <<<"${WORKSPACE:---package redislock-core}"

# A file, since a replay that fails would close a pipe, and the test would then report a failure of its own.
histories=$(mktemp)
trap 'rm -f "$histories"' EXIT

"${CARGO:-cargo}" test --quiet "${packages[@]}" --lib -- \
    --ignored --nocapture --exact quorum::tests::traces::print_histories >"$histories"
PYTHONPATH=proof python -m traces <"$histories"

if [[ $* != traces ]]; then
    python proof/histories.py
    python proof/prove.py
fi
