#!/usr/bin/env bash
# Runs Kubernetes' tests of its storage layer for etcd against keyspaces of a new local cluster.
#
# Usage: run.sh [FLAG...]
#
# The flags go to the test program, such as -test.run=TestWatch. PATH must have `holdfast` and Go 1.27, or a Go that may download
# that toolchain. With a filled module cache and GOPROXY=off, the script needs only the loopback interface.
set -euo pipefail

module=k8s.io/apiserver@v0.38.0
package=pkg/storage/etcd3

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
work=$(mktemp -d)
cluster_pid=

clean_up() {
    if [[ -n $cluster_pid ]]; then
        kill "$cluster_pid" 2>/dev/null || true
        wait "$cluster_pid" || true
    fi
    chmod -R u+w "$work"
    rm -rf "$work"
}
trap clean_up EXIT

if ! command -v holdfast >/dev/null; then
    echo "holdfast is not in PATH" >&2
    exit 1
fi

cd "$work"
go mod download "$module"
cp -R "$(go env GOMODCACHE)/$module" module
chmod -R u+w module
cp "$here/testserver.go" "module/$package/testserver/test_server.go"
# With -trimpath, the build cache is valid in the temporary directory of the next run too.
go -C module test -c -trimpath -vet=off -o "$work/storage.test" "./$package"

export HOLDFAST_CLUSTER=$work/cluster
holdfast dev up --dir "$HOLDFAST_CLUSTER" --sparse --disk-size 64GiB --serve etcd >cluster.log 2>&1 &
cluster_pid=$!
deadline=$((SECONDS + 120))
until [[ -s $HOLDFAST_CLUSTER/etcd.env ]]; do
    if ((SECONDS > deadline)) || ! kill -0 "$cluster_pid" 2>/dev/null; then
        echo "the cluster has not started:" >&2
        cat cluster.log >&2
        exit 1
    fi
    sleep 0.2
done

cd "module/$package"
"$work/storage.test" -test.v -test.timeout=30m "$@"
