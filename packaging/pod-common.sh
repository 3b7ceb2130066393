# shellcheck shell=sh
# What pod-server.sh and pod-sentinel.sh share. kubernetes.yaml sets these variables:
#
#   POD                                      the pod's name, which ends with its number
#   REDISLOCK_MEMBERS, REDISLOCK_SENTINELS   the fixed addresses of all servers and Sentinels, in the order of the pods
#   REDISCLI_AUTH                            the password that the pods send and accept
#   REDISLOCK_OTHER_AUTH                     a second password that they accept, while the password changes
#   REDISLOCK_TLS                            yes or no. The certificates are in /tls

# The configuration files have the password in them.
umask 077

say() {
    printf '%s: %s\n' "${0##*/}" "$*" >&2
}

fail() {
    say "$@"
    exit 1
}

is_member() {
    case " $REDISLOCK_MEMBERS " in *" $1 "*) return 0 ;; esac
    return 1
}

# own_address ADDRESSES: prints the one that has this pod's number.
own_address() {
    printf '%s\n' "$1" | awk -v number="${POD##*-}" '{ print $(number + 1) }' | grep . ||
        fail "$POD needs a Service, and a place in this list: $1"
}

# as_words HOST:PORT: prints the address as a configuration file has it.
as_words() {
    printf '%s %s\n' "${1%:*}" "${1##*:}"
}

# quoted TEXT: prints it as one word of a configuration file, whatever characters it has.
quoted() {
    printf '"%s"\n' "$(printf %s "$1" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')"
}

# access_configuration PORT: prints the lines for the port, TLS and the accepted passwords.
access_configuration() {
    if [ "$REDISLOCK_TLS" = yes ]; then
        echo "port 0"
        echo "tls-port $1"
        echo "tls-cert-file /tls/tls.crt"
        echo "tls-key-file /tls/tls.key"
        echo "tls-ca-cert-file /tls/ca.crt"
        echo "tls-replication yes"
        echo "tls-auth-clients no"
    else
        echo "port $1"
    fi

    printf 'user default on ~* &* +@all'
    for password in "$REDISCLI_AUTH" ${REDISLOCK_OTHER_AUTH:+"$REDISLOCK_OTHER_AUTH"}; do
        printf ' #%s' "$(printf %s "$password" | sha256sum | cut -c 1-64)"
    done
    echo
}

# replace FILE TEXT: the file has the pod's role in it, so it must never be half written.
replace() {
    printf '%s\n' "$2" >"$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

check_environment() {
    [ -n "$REDISCLI_AUTH" ] || fail "the password in the Secret is empty"

    # Kubernetes leaves a variable that it does not know as it is, and looks again when the container restarts.
    case $REDISLOCK_MEMBERS$REDISLOCK_SENTINELS in
    *\$*) fail "a Service is missing: $REDISLOCK_MEMBERS $REDISLOCK_SENTINELS" ;;
    esac

    for file in tls.crt tls.key ca.crt; do
        [ "$REDISLOCK_TLS" = no ] || [ -r "/tls/$file" ] || fail "TLS needs $file in the Secret locks-tls"
    done
}

case $REDISLOCK_TLS in
yes) export REDISLOCK_CLI_OPTIONS="--tls --cacert /tls/ca.crt --cert /tls/tls.crt --key /tls/tls.key" ;;
no) export REDISLOCK_CLI_OPTIONS= ;;
*) fail "REDISLOCK_TLS must be yes or no: $REDISLOCK_TLS" ;;
esac
