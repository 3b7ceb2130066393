#!/usr/bin/env bash
# Unpacks PHP, both Redis libraries and both frameworks of a Debian suite below the target folder, and prints the path
# of a script that runs this PHP. Nothing is installed.
#
#   debian-php.sh SUITE
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=scripts/debian.sh
. scripts/debian.sh

folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/php/$1
packages=(
    php-cli php-redis php-predis php-laravel-framework phpunit composer
    php-symfony-{lock,framework-bundle,yaml,messenger,serializer,property-access,scheduler}
)

unpack() { # SUITE
    use_debian "$1" "$(dpkg --print-architecture)"
    debian_apt install --yes --download-only --no-install-recommends "${packages[@]}"

    for package in apt/archives/{php,composer,lib,zlib}*.deb; do
        [[ $package == */libperl* ]] || dpkg-deb --extract "$package" files
    done
    rm -r apt

    # Some of Debian's autoloaders name others by their absolute path.
    { grep -rlZ --include '*utoload*.php' /usr/share/php files/usr/share/php || true; } |
        xargs -0 -r sed -i "s|/usr/share/php|$folder/files&|g"
}

write_launcher() {
    local libraries=("$folder"/files/usr/lib/*-linux-*)

    {
        echo "include_path=$folder/files/usr/share/php"
        printf 'extension_dir=%s\n' "$(dirname "$folder"/files/usr/lib/php/*/redis.so)"
        printf 'extension=%s\n' ctype dom iconv intl mbstring phar posix tokenizer xml xmlwriter igbinary redis
    } >php.ini

    # The suite's programs need the suite's C library, and so its loader.
    {
        printf '#!/usr/bin/env bash\nPHP_INI_SCAN_DIR= exec'
        printf ' %q' "${libraries[0]}"/ld-linux* --library-path "${libraries[0]}" "$folder"/files/usr/bin/php[0-9]*
        printf ' -c %q "$@"\n' "$folder/php.ini"
    } >php
    chmod +x php
}

if [[ ! -f $folder/packages || $(<"$folder/packages") != "${packages[*]}" ]]; then
    rm -rf "$folder"
    mkdir -p "$folder"
    cd "$folder"

    unpack "$1" >&2
    write_launcher
    echo "${packages[*]}" >packages
fi

echo "$folder/php"
