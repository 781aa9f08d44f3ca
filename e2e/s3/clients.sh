#!/usr/bin/env bash
# Runs unchanged clients of S3 with their default settings, over HTTP and TLS, while the servers of the store are killed in turn.
#
# Usage: clients.sh [pinned | CLIENT...]
#
# `pinned` stands for all clients that this script installs by itself.
set -euo pipefail
HERE=$(dirname "$(realpath "$0")")
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/../isolated.sh"
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/users.sh"
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/pinned.sh"

readonly PORT=9000
# A supervisor gives up after six deaths within a minute, and there are three servers.
readonly KILL_INTERVAL_SECONDS=5

# Like a Service, 127.0.0.1 passes each new connection to one of these servers.
route_to() {
    local number=0 targets='' server
    for server in "$@"; do targets+="$((number++)) : $server, "; done
    nft "flush ruleset; table ip service { chain output { type nat hook output priority -100;
        ip daddr 127.0.0.1 tcp dport $PORT dnat to numgen random mod $# map { $targets }; }; }"
}

# A server is killed without warning, and leaves the route only afterwards.
kill_in_turn() {
    local servers=("$@") pid
    while sleep "$KILL_INTERVAL_SECONDS"; do
        pid=$(pgrep --newest --full "holdfast serve s3 .*--address ${servers[0]} ")
        kill -KILL "$pid"
        route_to "${servers[@]:1}"
        echo "${servers[0]}" >>kills
        wait_for "the server ${servers[0]}" curl --silent --fail "http://${servers[0]}:$PORT/"
        servers=("${servers[@]:1}" "${servers[0]}")
        route_to "${servers[@]}"
    done
}

has_three_servers() {
    mapfile -t servers < <(holdfast s3 get default --json | jq -r '.status.endpoints[] | split("[/:]+"; "")[1]')
    ((${#servers[@]} == 3))
}

(($# > 0)) || set -- "${!PROGRAMS[@]}"
if [[ $* == pinned ]]; then set -- "${PINNED_CLIENTS[@]}"; fi
programs=(nft curl)
for client in "$@"; do
    [[ -v PROGRAMS[$client] ]] || fail "there is no client $client, only ${!PROGRAMS[*]}"
    read -ra needed <<<"${PROGRAMS[$client]}"
    programs+=("${needed[@]}")
done
# The script starts again as the first process of its namespaces, where it reaches no registry.
(($$ == 1)) || "$HERE/install.sh" "$CACHE" "$@"
isolate "${programs[@]}"

export HOME=$WORK HOLDFAST_CLUSTER=$WORK/cluster
holdfast dev up --dir cluster --sparse --disk-size 32GiB --serve s3 >cluster.log 2>&1 &
wait_for "the store" test -s cluster/s3.env
wait_for "all servers" has_three_servers
# shellcheck source=/dev/null
. cluster/s3.env
export SSL_CERT_FILE=$AWS_CA_BUNDLE CURL_CA_BUNDLE=$AWS_CA_BUNDLE NODE_EXTRA_CA_CERTS=$AWS_CA_BUNDLE
export AWS_EC2_METADATA_DISABLED=true
holdfast s3 set default --allow-public list >/dev/null
route_to "${servers[@]}"
touch kills
kill_in_turn "${servers[@]}" >killer.log 2>&1 &
killer=$!

failures=0
for client in "$@"; do
    for scheme in http https; do
        export AWS_ENDPOINT_URL=$scheme://127.0.0.1:$PORT BUCKET_NAME=$client-$scheme
        holdfast s3 bucket create default "$BUCKET_NAME" --allow-public list >/dev/null
        holdfast s3 key allow default admin "$BUCKET_NAME" owner >/dev/null
        mkdir "$BUCKET_NAME"
        began=$SECONDS former_kills=$(wc -l <kills) rounds=0 outcome=ok
        # A short client is repeated until a kill has met it.
        while [[ $outcome == ok ]] && ((rounds == 0 || $(wc -l <kills) == former_kills)); do
            kill -0 "$killer" || fail "the kills have ended"
            export PREFIX=round-$((rounds += 1))
            (mkdir "$BUCKET_NAME/$PREFIX" && cd "$_" || exit; "use_$client") >"$BUCKET_NAME.log" 2>&1 &
            wait $! || outcome=FAILED failures=1
        done
        echo "$outcome: $client over $scheme, $rounds rounds in $((SECONDS - began)) s with $(($(wc -l <kills) - former_kills)) kills"
        [[ $outcome == ok ]] || tail --lines 20 "$BUCKET_NAME.log"
    done
done
kill "$killer"
holdfast s3 check default --data
((failures == 0)) || fail "a client has failed"
