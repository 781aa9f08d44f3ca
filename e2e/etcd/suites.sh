#!/bin/bash
# Runs a test suite of etcd against keyspaces: `suites.sh common` or `suites.sh robustness`. Further arguments go to the suite.
# It needs Go, and `holdfast` in PATH. The suite is copied to a temporary directory, since none of it belongs here.
set -euo pipefail

readonly VERSION=v3.7.4
# README.md gives the reason for each.
readonly SKIPPED='^Test(Authority|MemberAdd|MemberRemove|AuthMemberAdd|AuthMemberRemove|AuthJWTOnly|KVGetNoQuorum)$'

fail() {
    echo "suites.sh: $1" >&2
    exit 1
}

suite=${1:-}
[[ $suite == common || $suite == robustness ]] || fail "name a suite: common or robustness"
shift
holdfast=$(command -v holdfast) || fail "holdfast is not in PATH"
here=$(dirname "$(realpath "$0")")
work=$(mktemp --directory)
cluster_pid=''

stop_cluster() {
    [[ -z $cluster_pid ]] || { kill "$cluster_pid" && wait "$cluster_pid"; } || true
    cluster_pid=''
}
trap 'stop_cluster; rm -rf "$work"' EXIT

start_cluster() {
    "$holdfast" dev up --dir "$work/bin/cluster" "$@" >"$work/cluster.log" 2>&1 &
    cluster_pid=$!
    until grep --quiet 'is up' "$work/cluster.log"; do
        kill -0 "$cluster_pid" || fail "the cluster did not start: $(cat "$work/cluster.log")"
        sleep 0.2
    done
    : >"$work/cluster.log"
}

export GOFLAGS=-mod=mod GOWORK=off CGO_ENABLED=0
cd "$work"
go mod download "go.etcd.io/etcd/tests/v3@$VERSION"
cp --recursive --no-preserve=mode "$(go env GOMODCACHE)/go.etcd.io/etcd/tests/v3@$VERSION" tests
cp "$here/robustness/holdfast_test.go" tests/robustness/
mkdir bin
ln --symbolic "$holdfast" "$work/tests/fixtures" bin/
go build -o bin/etcd "$here/shim/main.go"
cd tests
# Its other modules come from the proxy instead of neighbouring directories. These two suites do not use the cache.
sed --in-place '/^replace (/,/^)/d; /etcd\/cache\/v3/d' go.mod
go build -o ../bin/ go.etcd.io/etcd/etcdctl/v3 go.etcd.io/etcd/etcdutl/v3
go test -c -tags e2e -o ../bin/suite "./$suite"

# The first start creates the certificate of the pool. Afterwards the suite starts the servers, as its members.
start_cluster --sparse --disk-size 8GiB --serve etcd
stop_cluster
start_cluster
cd "$suite"
export HOLDFAST_CLUSTER=$work/bin/cluster PATH=$work/bin:$PATH
if [[ $suite == common ]]; then
    E2E_TEST_MINIMAL=1 suite -test.v -test.timeout 1h -test.skip "$SKIPPED" -bin-dir "$work/bin" -cert-dir "$work/tests/fixtures" "$@"
else
    HOLDFAST_DURATION=${HOLDFAST_DURATION:-30m} suite -test.v -test.timeout 0 -test.run TestHoldfast -bin-dir "$work/bin" "$@"
fi
