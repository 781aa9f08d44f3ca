# shellcheck shell=bash
# The cluster and the faults for the scripts beside this file, each of which runs an unchanged user of etcd on a keyspace.
#
# FAULT_SECONDS sets for how long the holder is killed and paused in turn.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "${BASH_SOURCE[0]}")/../../isolated.sh"

readonly PAUSE_SECONDS=6
# A client that is connected to the paused server renews nothing during the pause, and may have renewed a third of its
# lease earlier.
# shellcheck disable=SC2034 # For the scripts.
readonly LEASE_SECONDS=$((2 * PAUSE_SECONDS + 3))
# A supervisor gives up after six deaths within a minute.
readonly KILL_INTERVAL_SECONDS_MIN=13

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
