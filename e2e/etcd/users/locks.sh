#!/usr/bin/env bash
# Contenders of `etcdctl lock` never overlap, and their revisions rise, while the holder is killed and paused.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/cluster.sh"

readonly CONTENDERS=16

# contend NAME SECONDS
contend() {
    # shellcheck disable=SC2016 # The shell under the lock expands it.
    local section='echo "enter $0 $ETCD_LOCK_REV" >>sections; sleep "$1"; echo "leave $0 $ETCD_LOCK_REV" >>sections'
    until [[ -e stop ]]; do
        # The client gives up a lease whose first renewal takes longer than the time for dialing.
        etcdctl lock --dial-timeout "${LEASE_SECONDS}s" --ttl "$LEASE_SECONDS" job -- sh -c "$section" "$1" "$2" \
            2>>contenders.log || echo "$1" >>failures
    done
}

check_progress() {
    wait_for "further turns" has_more_lines sections $(($(wc -l <sections) + 8))
}

isolate etcdctl awk
start_cluster
touch sections failures
# One of them keeps the lock for a whole pause.
contend 1 $((PAUSE_SECONDS + 1)) &
contenders=($!)
for name in $(seq 2 "$CONTENDERS"); do
    contend "$name" 0.2 &
    contenders+=($!)
done
check_progress
disturb 90 check_progress
touch stop
wait "${contenders[@]}"

awk '
    $1 == "enter" && (inside != "" || $3 <= revision) || $1 == "leave" && inside != $2 { print NR ": " $0; exit 1 }
    { inside = $1 == "enter" ? $2 : ""; revision = $3 }
' sections || fail "two contenders had the lock at once, or its revision did not rise"
! grep -q "session is expired" contenders.log || fail "a living contender has lost its lease"
[[ $(cut -d ' ' -f 2 sections | sort -u | wc -l) == "$CONTENDERS" ]] || fail "a contender never got the lock"
echo "ok: $(grep -c enter sections) turns of $CONTENDERS contenders without overlap; $(wc -l <failures) calls failed"
