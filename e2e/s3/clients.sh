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
. "$(dirname "$0")/../aws-clients.sh"
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/users.sh"
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/pinned.sh"

readonly SERVICE=s3
readonly PORT=9000

(($# > 0)) || set -- "${!PROGRAMS[@]}"
if [[ $* == pinned ]]; then set -- "${PINNED_CLIENTS[@]}"; fi
install_and_isolate "$@"

export HOME=$WORK HOLDFAST_CLUSTER=$WORK/cluster
holdfast dev up --dir cluster --sparse --disk-size 32GiB --serve s3 >cluster.log 2>&1 &
wait_for "the store" test -s cluster/s3.env
# shellcheck source=/dev/null
. cluster/s3.env
export SSL_CERT_FILE=$AWS_CA_BUNDLE CURL_CA_BUNDLE=$AWS_CA_BUNDLE NODE_EXTRA_CA_CERTS=$AWS_CA_BUNDLE
export AWS_EC2_METADATA_DISABLED=true
holdfast s3 set default --allow-public list >/dev/null
start_kills

for client in "$@"; do
    for scheme in http https; do
        export AWS_ENDPOINT_URL=$scheme://127.0.0.1:$PORT BUCKET_NAME=$client-$scheme
        holdfast s3 bucket create default "$BUCKET_NAME" --allow-public list >/dev/null
        holdfast s3 key allow default admin "$BUCKET_NAME" owner >/dev/null
        run_during_kills "$client" "$scheme"
    done
done
kill "$killer"
holdfast s3 check default --data
((failures == 0)) || fail "a client has failed"
