#!/bin/sh
# pod-sentinel.sh start|ready|stop: the command, the readiness probe and the stop hook of a Sentinel in kubernetes.yaml.
# pod-sentinel.sh cli ARGUMENT...: redis-cli, with the pod's password and certificates.
#
# Each start writes the configuration anew, so that a changed ConfigMap or Secret takes effect. Only the epochs and the
# last primary come from the old file.
set -eu

# shellcheck source=packaging/pod-common.sh
. "${0%/*}/pod-common.sh"

CONFIGURATION=/data/sentinel.conf
GROUP=locks
LF='
'

# --- Finding the primary --------------------------------------------------------------------------------------------

# stored SETTING: prints the values of a setting in the old file.
stored() {
    [ ! -e "$CONFIGURATION" ] || sed -n "s/^sentinel $1 //p" "$CONFIGURATION"
}

# Prints a line "HOST:PORT FACT" for each fact about the servers.
survey() {
    for member in $REDISLOCK_MEMBERS; do
        # shellcheck disable=SC2086 # the options are several words
        timeout 3 redis-cli $REDISLOCK_CLI_OPTIONS -h "${member%:*}" -p "${member##*:}" INFO everything 2>&1 |
            awk -v server="$member" '
                { sub(/\r/, "") }
                NR == 1 && !/^#/ { print server, "fails:", $0 }
                /^role:master/ { print server, "is a primary" }
                /^lock_majority:1/ { print server, "has a majority" }
                sub(/^master_host:/, "") { host = $0 }
                sub(/^master_port:/, "") { print host ":" $0, "has a replica" }
                END { if (NR == 0) print server, "is silent" }' &
    done

    wait
}

# servers_that FACT
servers_that() {
    for member in $REDISLOCK_MEMBERS; do
        case $LF$facts$LF in *"$LF$member $1$LF"*) echo "$member" ;; esac
    done
}

# Sets `primary` by the best evidence, and fails if there is none. A guess could name a server that lacks data.
find_primary() {
    earlier_facts=${facts:-}
    facts=$(survey | sort -u)
    [ "$facts" = "$earlier_facts" ] || printf '%s\n' "$facts" | sed 's/^/pod-sentinel.sh: /' >&2

    granting=$(servers_that 'has a majority')
    followed=$(servers_that 'has a replica')

    for primary in $granting $last_primary $followed $(servers_that 'is a primary'); do
        ! is_member "$primary" || return 0
    done

    return 1
}

# A Sentinel without a group runs meanwhile, through which the servers of a new installation learn that all are empty.
wait_for_primary() {
    say "waiting for a server to start"

    access_configuration "$REDISLOCK_PORT" >/tmp/waiting.conf
    redis-server /tmp/waiting.conf --sentinel --loglevel warning &
    idle_sentinel=$!

    until find_primary; do
        sleep 1
    done

    kill "$idle_sentinel"
    wait "$idle_sentinel" || true
}

# --- The configuration ----------------------------------------------------------------------------------------------

# A Sentinel that has lost its volume keeps its id, so the others don't count it twice.
id_of() {
    printf %s "$1" | sha256sum | cut -c 1-40
}

configuration() {
    access_configuration "$REDISLOCK_PORT"
    echo "sentinel myid $(id_of "$address")"
    echo "sentinel announce-ip ${address%:*}"
    echo "sentinel monitor $GROUP $(as_words "$primary") $(($(echo "$REDISLOCK_SENTINELS" | wc -w) / 2 + 1))"
    printf 'sentinel auth-pass %s %s\n' "$GROUP" "$(quoted "$REDISCLI_AUTH")"
    printf 'sentinel sentinel-pass %s\n' "$(quoted "$REDISCLI_AUTH")"
    awk 1 /config/sentinel.conf

    # Sentinel would learn these from the primary, which may be down.
    for member in $REDISLOCK_MEMBERS; do
        [ "$member" = "$primary" ] || echo "sentinel known-replica $GROUP $(as_words "$member")"
    done
    for other in $REDISLOCK_SENTINELS; do
        [ "$other" = "$address" ] || echo "sentinel known-sentinel $GROUP $(as_words "$other") $(id_of "$other")"
    done

    keep current-epoch
    keep leader-epoch
    # This epoch belongs to the stored primary. Without it, any Sentinel that has seen a failover corrects this one.
    [ "$primary" != "$last_primary" ] || keep config-epoch
}

keep() {
    stored "$1" | sed "s/^/sentinel $1 /"
}

# --- Commands -------------------------------------------------------------------------------------------------------

cli() {
    # shellcheck disable=SC2086 # the options are several words
    redis-cli $REDISLOCK_CLI_OPTIONS -p "$REDISLOCK_PORT" "$@"
}

start() {
    # The first process of a container gets only the signals that it handles.
    trap 'exit 0' TERM
    check_environment

    address=$(own_address "$REDISLOCK_SENTINELS")
    last_primary=$(stored "monitor $GROUP" | awk '{ print $1 ":" $2 }')
    find_primary || wait_for_primary

    text=$(configuration)
    replace "$CONFIGURATION" "$text"
    exec redis-server "$CONFIGURATION" --sentinel
}

# Prints the flags of the watched server, and the role that it has reported. Without a run id, it has not answered yet.
watched_state() {
    cli SENTINEL MASTER "$GROUP" | awk '
        NR % 2 { name = $0; next }
        { field[name] = $0 }
        END { print field["flags"], (field["runid"] ? field["role-reported"] : "unknown") }'
}

ready() {
    reply=$(cli SENTINEL CKQUORUM "$GROUP")
    case $reply in OK*) ;; *) fail "not ready: $reply" ;; esac

    state=$(watched_state)
    [ "$state" = "master master" ] || fail "not ready: it watches no working primary. Flags and role: $state"
}

# Another Sentinel would have to begin the failover again.
stop() {
    while watched_state | grep -q failover_in_progress; do
        sleep 1
    done
}

case ${1:-} in
start | ready | stop | cli) "$@" ;;
*) fail "usage: pod-sentinel.sh start | ready | stop | cli ARGUMENT..." ;;
esac
