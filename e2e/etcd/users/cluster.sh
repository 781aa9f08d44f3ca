# shellcheck shell=bash
# The cluster and the faults for the scripts beside this file, each of which runs an unchanged user of etcd on a keyspace.
#
# A script needs root. It runs in namespaces of its own, so its ports are free, it sees only its own processes, and they
# all end with it. It takes its programs from PATH, and these settings from the environment:
#
#   FAULT_SECONDS  for how long the holder is killed and paused in turn
#   KEEP_WORK      if set, the directory with the logs stays
set -euo pipefail
export LC_ALL=C

readonly PAUSE_SECONDS=6
# A client that is connected to the paused server renews nothing during the pause, and may have renewed a third of its
# lease earlier.
# shellcheck disable=SC2034 # For the scripts.
readonly LEASE_SECONDS=$((2 * PAUSE_SECONDS + 3))
# A supervisor gives up after six deaths within a minute.
readonly KILL_INTERVAL_SECONDS_MIN=13
# For any condition. It is far above what a debug build needs on busy cores.
readonly WAIT_SECONDS_MAX=120

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# Refuses to go on without these programs, then starts the script again in its namespaces, with $WORK as its directory.
isolate() {
    local program
    for program in holdfast etcdctl jq ip pgrep unshare "$@"; do
        command -v "$program" >/dev/null || fail "$program is not on PATH"
    done
    if (($$ == 1)) && [[ -v WORK ]]; then
        ip link set lo up
        cd "$WORK"
        return
    fi
    ((EUID == 0)) || fail "namespaces need root"
    unset "${!ETCD@}" "${!HOLDFAST_@}" "${!PATRONI@}"
    WORK=$(mktemp -d)
    WORK=$WORK unshare --net --ipc --pid --mount-proc --kill-child bash "$0" &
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

# has_more_lines FILE COUNT
has_more_lines() {
    (($(wc -l <"$1") > $2))
}

# Afterwards holdfast reaches the cluster, and etcdctl its keyspace `default`.
start_cluster() {
    export HOLDFAST_CLUSTER=$WORK/cluster
    holdfast dev up --dir "$HOLDFAST_CLUSTER" --sparse --disk-size 8GiB --serve etcd >cluster.log 2>&1 &
    wait_for "the cluster" test -s cluster/etcd.env
    # shellcheck source=/dev/null
    . cluster/etcd.env
    wait_for "all servers" etcdctl endpoint health
}

# The name differs for each start of a server: keyspaces/ADDRESS:PORT/RANDOM.
holder() {
    holdfast volume get default --json | jq -er .attachedTo
}

has_other_holder_than() {
    local current
    current=$(holder) && [[ $current != "$1" ]]
}

# disturb SECONDS CHECK: kills and pauses the holder in turn. CHECK runs after each fault, and waits for the user's progress.
disturb() {
    local deadline=$((SECONDS + ${FAULT_SECONDS:-$1})) check=$2 kills=0 pauses=0 next_kill_at=0 former address pids
    while ((SECONDS < deadline || kills > pauses || kills == 0)); do
        while ((kills == pauses && SECONDS < next_kill_at)); do "$check"; done
        former=$(holder)
        address=${former#*/}
        # Without its supervisor, which has to start it again.
        mapfile -t pids < <(pgrep -f "holdfast serve etcd .*--address ${address%:*} ")
        ((${#pids[@]} > 0)) || fail "no process is the holder $former"
        if ((kills == pauses)); then
            kill -KILL "${pids[@]}"
            kills=$((kills + 1)) next_kill_at=$((SECONDS + KILL_INTERVAL_SECONDS_MIN))
            wait_for "a take-over from the killed $former" has_other_holder_than "$former"
        else
            kill -STOP "${pids[@]}"
            pauses=$((pauses + 1))
            sleep "$PAUSE_SECONDS" &
            wait_for "a take-over from the paused $former" has_other_holder_than "$former"
            wait $!
            kill -CONT "${pids[@]}"
        fi
        wait_for "all servers" etcdctl endpoint health
        "$check"
    done
    echo "the holder was killed $kills times and paused $pauses times"
}
