# shellcheck shell=bash
# For scripts that run programs of others against a local cluster.
#
# Such a script needs root. It runs in namespaces of its own, so its ports are free, it reaches no other host, it sees only its own
# processes, and they all end with it. It takes its programs from PATH. With KEEP_WORK set, the directory with the logs stays.
set -euo pipefail
export LC_ALL=C

readonly SCRIPT_ARGUMENTS=("$@")
# For any condition. It is far above what a debug build needs on busy cores.
readonly WAIT_SECONDS_MAX=120

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Refuses to go on without these programs, then starts the script again in its namespaces, with $WORK as its directory.
isolate() {
    local program
    for program in holdfast jq ip pgrep unshare "$@"; do
        command -v "$program" >/dev/null || fail "$program is not on PATH"
    done
    if (($$ == 1)) && [[ -v WORK ]]; then
        ip link set lo up
        cd "$WORK"
        return
    fi
    ((EUID == 0)) || fail "namespaces need root"
    unset "${!ETCD@}" "${!HOLDFAST_@}" "${!PATRONI@}" "${!AWS_@}"
    WORK=$(mktemp -d)
    WORK=$WORK unshare --net --ipc --pid --mount-proc --kill-child bash "$0" "${SCRIPT_ARGUMENTS[@]}" &
    namespace_pid=$!
    trap end_namespace EXIT
    wait "$namespace_pid"
    exit
}

end_namespace() {
    local status=$? first_pid
    if first_pid=$(pgrep -P "$namespace_pid"); then
        kill -KILL "$first_pid"
        wait
    fi
    if ((status != 0)); then
        find "$WORK" -maxdepth 2 -name '*.log' -exec tail -v -n 5 {} + | cut -c -300 >&2
    fi
    if [[ -v KEEP_WORK ]]; then echo "the logs are in $WORK"; else rm -rf "$WORK"; fi
}

# wait_for DESCRIPTION COMMAND...
wait_for() {
    local description=$1 deadline=$((SECONDS + WAIT_SECONDS_MAX))
    shift
    until "$@" >wait.log 2>&1; do
        ((SECONDS < deadline)) || fail "waited $WAIT_SECONDS_MAX s for $description"
        sleep 0.2
    done
}
