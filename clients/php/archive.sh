#!/usr/bin/env bash
# Writes the Composer archive redislock-php-VERSION.zip.
#
#   archive.sh FOLDER
set -euo pipefail
folder=$(realpath "$1")
cd "$(dirname "$0")"

version=$(sed -n 's/^ *"version": "\(.*\)",$/\1/p' composer.json)
python3 -m zipfile --create "$folder/redislock-php-$version.zip" composer.json README.md LICENSE-* src
