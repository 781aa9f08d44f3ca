#!/usr/bin/env bash
# A lease outlasts another client's long response, when both pass a slow network between two servers.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/cluster.sh"

readonly RATE=1mbit VALUES=3 VALUE_BYTES=1000000 TTL_SECONDS=5

# slow_down FROM TO
slow_down() {
    ip link set lo mtu 1500
    tc qdisc add dev lo root handle 1: htb
    tc class add dev lo parent 1: classid 1:1 htb rate "$RATE"
    tc qdisc add dev lo parent 1:1 tbf rate "$RATE" burst 16k latency 100ms
    nft "add table ip slow; add chain ip slow output { type filter hook output priority 0; }"
    nft "add rule ip slow output ip saddr $1 ip daddr $2 meta priority set 1:1"
}

isolate etcdctl tc nft
start_cluster
for number in $(seq "$VALUES"); do
    head -c "$VALUE_BYTES" /dev/zero | etcdctl put "long/$number" >/dev/null
done
holder_address=$(holder | cut -d / -f 2 | cut -d : -f 1)
ETCDCTL_ENDPOINTS=$(tr , '\n' <<<"$ETCDCTL_ENDPOINTS" | grep -vF "/$holder_address:" | tail -n 1)
slow_down "$holder_address" "$(cut -d / -f 3 <<<"${ETCDCTL_ENDPOINTS%:*}")"

lease=$(etcdctl lease grant "$TTL_SECONDS" | cut -d ' ' -f 2)
etcdctl lease keep-alive "$lease" >renewals.log &
etcdctl put --lease "$lease" leased kept >/dev/null
started=$SECONDS
etcdctl --command-timeout 120s get --prefix long/ >/dev/null
seconds=$((SECONDS - started))
((seconds > 2 * TTL_SECONDS)) || fail "the response took only $seconds s, so the network was not slow"
[[ $(etcdctl get --print-value-only leased) == kept ]] || fail "the lease has ended"
echo "ok: the lease was renewed $(wc -l <renewals.log) times during a response of $seconds s"
