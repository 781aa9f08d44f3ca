#!/usr/bin/env bash
# CoreDNS serves a record under a lease while the holder is killed and paused, and drops it when its service dies.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/cluster.sh"

readonly ADDRESS=192.0.2.7

# Prints the address, or else the status. SERVFAIL and silence are allowed during a take-over, NXDOMAIN is not.
resolve() {
    dig @127.0.0.1 +tries=1 +time=2 +noall +comments +answer web.example.test |
        awk '/status:/ { answer = $6 } $4 == "A" { answer = $5 } END { print answer ? answer : "silence" }' |
        tr -d , || true
}

resolves_to() {
    [[ $(resolve) == "$1" ]]
}

check_record() {
    wait_for "further queries" has_more_lines answers $(($(wc -l <answers) + 5))
    wait_for "the record" resolves_to "$ADDRESS"
}

isolate etcdctl coredns dig
[[ $(coredns -plugins) == *etcd* ]] || fail "the coredns on PATH was built without the plugin etcd"
start_cluster
cat >Corefile <<END
example.test {
    bind 127.0.0.1
    errors
    etcd {
        endpoint ${ETCDCTL_ENDPOINTS//,/ }
        tls $ETCDCTL_CERT $ETCDCTL_KEY $ETCDCTL_CACERT
    }
}
END
coredns >coredns.log 2>&1 &
wait_for "CoreDNS" resolves_to NXDOMAIN

lease=$(etcdctl lease grant "$LEASE_SECONDS" | cut -d ' ' -f 2)
etcdctl lease keep-alive "$lease" >service.log 2>&1 &
service_pid=$!
etcdctl put --lease "$lease" /skydns/test/example/web/one "{\"host\": \"$ADDRESS\"}" >/dev/null
touch answers
while [[ ! -e stop ]]; do
    resolve
    sleep 0.1
done >>answers &
resolver_pid=$!
check_record
disturb 60 check_record
touch stop
wait "$resolver_pid"
! grep -q NXDOMAIN answers || fail "the record of a living service was missing"

kill "$service_pid" || fail "the service has lost its lease"
died_at=$SECONDS
wait_for "the end of the record" resolves_to NXDOMAIN
echo "ok: $(grep -cF "$ADDRESS" answers) of $(wc -l <answers) queries had the record, and none was denied;" \
    "it ended $((SECONDS - died_at)) s after its service, with a lease of $LEASE_SECONDS s"
