#!/usr/bin/env bash
# kube-apiserver loses no object, and neither misses nor doubles an event, while the holder is killed and paused.
#
# Each ConfigMap counts from 0 to LAST_COUNT, and each step has the former count as its condition. So its events are known
# in advance, also if a request with an unknown fate is repeated.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/cluster.sh"

readonly WRITERS=3 LAST_COUNT=3 SERVER=https://127.0.0.1:6443
readonly MAPS=$SERVER/api/v1/namespaces/default/configmaps
readonly AS_LINE='"\(.metadata.name) \(.data.count) \(.metadata.resourceVersion)"'

api() {
    curl --silent --show-error --cacert certificates/apiserver.crt --oauth2-bearer "$token" "$@"
}

start_apiserver() {
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens.csv
    openssl genrsa -out accounts.key 2048 2>/dev/null
    kube-apiserver --etcd-servers "$ETCDCTL_ENDPOINTS" --etcd-cafile "$ETCDCTL_CACERT" \
        --etcd-certfile "$ETCDCTL_CERT" --etcd-keyfile "$ETCDCTL_KEY" --etcd-compaction-interval 30s \
        --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
        --cert-dir certificates --token-auth-file tokens.csv --service-cluster-ip-range 10.0.0.0/24 \
        --service-account-issuer "$SERVER" --service-account-key-file accounts.key \
        --service-account-signing-key-file accounts.key >apiserver.log 2>&1 &
    wait_for "kube-apiserver" api --fail "$SERVER/readyz"
    wait_for "the namespace" api --fail "$SERVER/api/v1/namespaces/default"
}

# write STATUS ARGUMENT...: repeats a request until it succeeds, or until STATUS shows that an earlier try has.
write() {
    local done_before=$1 answer
    shift
    while true; do
        answer=$(api --max-time 70 --write-out '%{http_code}' "$@" 2>&1) || true
        case ${answer: -3} in
        200 | 201) echo "${answer%???}" | jq -c . >>acknowledged.json && return ;;
        "$done_before") return ;;
        *) echo "${answer//$'\n'/}" >>failures.log && sleep 0.2 ;;
        esac
    done
}

write_maps() {
    local number=0 name count
    until [[ -e stop ]]; do
        name=map-$1-$((number += 1))
        write 409 "$MAPS" --json '{"metadata": {"name": "'"$name"'"}, "data": {"count": "0"}}'
        for count in $(seq "$LAST_COUNT"); do
            write 422 "$MAPS/$name" --request PATCH --header 'content-type: application/json-patch+json' --data '[
                {"op": "test", "path": "/data/count", "value": "'$((count - 1))'"},
                {"op": "replace", "path": "/data/count", "value": "'"$count"'"}]'
        done
        echo "$name" >>names
        # Leaves time on the cores for the cluster.
        sleep 0.2
    done
}

check_progress() {
    wait_for "further writes" has_more_lines names $(($(wc -l <names) + 2 * WRITERS))
    wait_for "further events" has_more_lines events.json "$(wc -l <events.json)"
}

isolate etcdctl kube-apiserver curl openssl
start_cluster
start_apiserver
touch names failures.log
# One watch for the whole run: a take-over must not end it.
version=$(api --fail "$MAPS" | jq -er .metadata.resourceVersion)
api --no-buffer "$MAPS?watch=true&resourceVersion=$version&timeoutSeconds=86400" >events.json &
writers=()
for writer in $(seq "$WRITERS"); do
    write_maps "$writer" &
    writers+=($!)
done
check_progress
disturb 180 check_progress
touch stop
wait "${writers[@]}"
write 409 "$MAPS" --json '{"metadata": {"name": "end"}, "data": {"count": "0"}}'
wait_for "the last event" grep -q '"name":"end".*}$' events.json

jq -r ".object | $AS_LINE" events.json >events
cut -d ' ' -f 3 events | sort --check --numeric-sort --unique || fail "the versions of the events do not rise"
{
    echo "end 0"
    awk -v last="$LAST_COUNT" '{ for (count = 0; count <= last; count++) print $1, count }' names
} | sort --stable -k 1,1 >expected
cut -d ' ' -f 1,2 events | sort --stable -k 1,1 | diff expected - || fail "events are missing or doubled"
jq -r "$AS_LINE" acknowledged.json | sort | comm -23 - <(sort events) >lost
[[ ! -s lost ]] || fail "acknowledged writes have no event: $(head lost)"
# From the keyspace itself, because the server answers lists from its cache.
etcdctl get --prefix /registry/configmaps/default/ --write-out json |
    jq -r '.kvs[] | "\(.key | @base64d | split("/")[-1]) \(.version - 1) \(.mod_revision)"' | sort >stored
grep -E "^end | $LAST_COUNT " events | sort | diff - stored || fail "the keyspace differs from the last events"
echo "ok: $(wc -l <stored) objects, $(wc -l <acknowledged.json) acknowledged writes, $(wc -l <events) events;" \
    "$(wc -l <failures.log) requests failed"
