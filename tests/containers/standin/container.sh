#!/bin/sh
# container.sh PID_FILE ROOT USER [SOURCE TARGET]... -- COMMAND...: becomes the first process of a container.
# It runs in new mount and process namespaces.
set -eu
pid_file=$1
root=$2
user=$3
shift 3

while [ "$1" != -- ]; do
    mount --bind --mkdir "$1" "$root$2"
    shift 2
done
mount -t proc none "$root/proc"

# This /proc is still that of the stand-in.
read -r pid _ </proc/self/stat
echo "$pid" >"$pid_file"

exec unshare --root "$root" --wd /data \
    setpriv --reuid "$user" --regid "$user" --clear-groups --bounding-set=-all --no-new-privs "$@"
