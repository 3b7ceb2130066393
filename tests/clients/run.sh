#!/usr/bin/env bash
# Holds clients to the rules of docs/clients.md. It needs Python 3.15 or later, and no package. --help names the options.
PYTHONPATH=$(realpath "$(dirname "$0")/..") exec python3 -B "$(dirname "$0")/suite.py" "$@"
