#!/bin/sh
# The last step of the Dockerfile: installs the files beside this script into an official image of Redis or Valkey.
set -eu
cd "$(dirname "$0")"

libc=glibc
[ ! -e /etc/alpine-release ] || libc=musl

if [ ! -e "$libc/libredislock.so" ]; then
    echo "this SERVER needs a module for $libc: build with SYSTEM=alpine for an Alpine image, and only for that" >&2
    exit 1
fi

# A module that Alpine's own compiler has linked catches panics with libgcc_s. Debian always has it.
if [ "$libc" = musl ] && grep -q libgcc_s.so musl/libredislock.so; then
    apk add --no-cache libgcc
fi

chmod 755 "$libc/libredislock.so" ./*.sh
mkdir -p /usr/lib/redis/modules /usr/share/redislock /usr/local/libexec/redislock /etc/redislock
cp "$libc/libredislock.so" /usr/lib/redis/modules/
cp start-wait.sh stop-hook.sh ready-probe.sh pod-*.sh /usr/share/redislock/

# server.sh takes the server's place, under the same name: the entry point of redis:8 drops root only for that path.
family=redis
[ ! -e /usr/local/bin/valkey-server ] || family=valkey
program=/usr/local/bin/$family-server

mv "$program" /usr/local/libexec/redislock/
cp server.sh "$program"

# Sentinel and the tools for checking files are links to the server, which knows them by their names.
for link in /usr/local/bin/*; do
    if [ -L "$link" ] && [ "$(readlink -f "$link")" = "$program" ]; then
        ln -s "$family-server" "/usr/local/libexec/redislock/${link##*/}"
    fi
done

# A container's clients come from outside. As in the official images, the published ports decide who can connect.
# server.sh loads the module, unless an option does so with settings.
sed -e '/^loadmodule /d' -e '/^bind /d' -e '/^protected-mode /d' redis.conf.example >/etc/redislock/redis.conf

# CONFIG REWRITE makes a new file in this folder. `docker run --user 1234` has the group 0.
chown -R "$family:0" /etc/redislock
chmod -R g+w /etc/redislock
