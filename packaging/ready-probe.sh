#!/bin/sh
# A readiness probe for a server that keeps locks. A rolling restart may stop the next server when this one is ready:
#
# - the module is loaded, and so is the data;
# - a replica follows its primary, and with the setting `replicas` it could take over without a quarantine;
# - a primary with that setting has a majority. It is ready in a quarantine, too, since holders must reach it;
# - a primary without that setting is not stopped;
# - in a cluster, the state of the cluster is ok.
#
# For an independent node of Redlock, run `ready-probe.sh --redlock`. Such a node is not ready in a quarantine: it grants
# nothing, so the next restart would leave the clients without a majority.
#
# While you remove the module, run `ready-probe.sh --without-module`. It accepts a server with or without the module.
#
# A new primary is not ready before its replicas run, so a StatefulSet needs `podManagementPolicy: Parallel`, and its
# Service `publishNotReadyAddresses: true`. Do not use this as a liveness probe. docs/operate.md has the procedures.
#
# Exit status: 0 if the server is ready. Otherwise 1, and it prints why. 2 for a wrong argument.
#
#   REDISLOCK_HOST, REDISLOCK_PORT   this server (127.0.0.1, 6379)
#   REDISLOCK_USER, REDISCLI_AUTH    the login (none). It needs INFO, and in a cluster CLUSTER INFO
#   REDISLOCK_CLI                    the client program (redis-cli, or else valkey-cli)
#   REDISLOCK_CLI_OPTIONS            its options, such as "--tls --cacert /tls/ca.crt" (none)
#
# It needs only sh and the client program.
set -uf

cli=${REDISLOCK_CLI:-$(command -v redis-cli || echo valkey-cli)}
CR=$(printf '\r')

# An IPv6 address may stand in brackets.
host=${REDISLOCK_HOST:-127.0.0.1}
host=${host#\[}
host=${host%\]}

not_ready() {
    printf 'not ready: %s\n' "$*"
    exit 1
}

# here COMMAND...: sends a command to this server.
here() {
    # shellcheck disable=SC2086 # the options are several words
    "$cli" ${REDISLOCK_CLI_OPTIONS:-} ${REDISLOCK_USER:+--user "$REDISLOCK_USER"} \
        -h "$host" -p "${REDISLOCK_PORT:-6379}" "$@" 2>&1
}

# has FIELD:VALUE: whether a line of the last reply begins with this.
has() {
    case $reply in *"$CR"?"$1"*) return 0 ;; esac
    return 1
}

mode=$*
case $mode in
'' | --redlock | --without-module) ;;
*)
    echo "usage: ready-probe.sh [--redlock | --without-module]" >&2
    exit 2
    ;;
esac

reply=$(here INFO everything)

has role: || not_ready "the server does not answer INFO: $reply"
has module:name=lock, || [ "$mode" = --without-module ] ||
    not_ready "the redislock module is not loaded. Check the loadmodule line, or pass --without-module"
has loading:0 || not_ready "the server is loading its data"

if [ "$mode" = --redlock ] && has lock_quarantine: && ! has "lock_quarantine:0$CR"; then
    left=${reply#*lock_quarantine:}
    not_ready "this node is in a quarantine for another ${left%%"$CR"*} ms"
fi

if has role:slave; then
    has master_link_status:up ||
        not_ready "this replica does not follow its primary yet. If no sync is running, its log says why"
fi

if has lock_retired:1 && has lock_held:0; then
    : # No lock is left to protect, so a rolling restart may turn the setting `replicas` off.
elif has role:slave; then
    ! has lock_failover_ready:0 ||
        not_ready "this replica could not take over without a quarantine. If that lasts, run redislock doctor"

    # Of these two fields, a replica has only the first if its primary has the setting `replicas` and it has not.
    if has lock_settings_differ:1 && ! has lock_failover_ready:; then
        not_ready "this replica lacks the setting replicas, so it could not take over without a quarantine." \
            "Give it the settings of its primary"
    fi
else
    ! has lock_majority:0 ||
        not_ready "no majority of the servers acknowledges grants. If all replicas are running, run redislock doctor"
    ! has lock_stopped:1 ||
        not_ready "this primary is stopped, because a replica may have replaced it. If that lasts, run redislock doctor"
fi

if has cluster_enabled:1; then
    case $(here CLUSTER INFO) in
    *cluster_state:ok*) ;;
    *) not_ready "the state of the cluster is not ok. CLUSTER NODES shows which nodes have failed" ;;
    esac
fi
