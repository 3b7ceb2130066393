#!/usr/bin/env bash
# isolate.sh COMMAND...: runs a command with its own network, mounts, processes and cgroup, and with an empty /run.
# Whatever it starts or mounts ends with it. It needs root.
set -euo pipefail

if ! hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --options rw --output TARGET); then
    echo "systemd: the hosts need a writable cgroup2 file system, which most containers lack" >&2
    exit 1
fi

remove_cgroup() {
    echo 1 >"$cgroup/cgroup.kill"
    while grep --quiet 'populated 1' "$cgroup/cgroup.events"; do sleep 0.1; done

    find "$cgroup" -depth -type d -delete
}

# systemd manages every cgroup that it sees, so it gets only a new child of ours.
cgroup=$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/redislock-systemd-$$
mkdir "$cgroup"
trap remove_cgroup EXIT

(
    echo "$BASHPID" >"$cgroup/cgroup.procs"
    exec unshare --cgroup --net --mount --uts --ipc --pid --fork --kill-child --mount-proc bash -euc '
        mount -t tmpfs none /run
        mount -t sysfs -o ro none /sys
        mount -t cgroup2 none /sys/fs/cgroup
        REDISLOCK_ISOLATED=yes "$@"
    ' bash "$@"
)
