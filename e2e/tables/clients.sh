#!/usr/bin/env bash
# Runs unchanged clients of DynamoDB with their default settings, over HTTP and TLS, while the servers of the store are killed in turn.
#
# Usage: clients.sh [CLIENT...]
set -euo pipefail
HERE=$(dirname "$(realpath "$0")")
# shellcheck source-path=SCRIPTDIR
. "$HERE/../isolated.sh"
# shellcheck source-path=SCRIPTDIR
. "$HERE/../aws-clients.sh"
# shellcheck source-path=SCRIPTDIR
. "$HERE/users.sh"

readonly SERVICE=tables
readonly PORT=8000

(($# > 0)) || set -- "${!PROGRAMS[@]}"
install_and_isolate "$@"

export HOME=$WORK HOLDFAST_CLUSTER=$WORK/cluster AWS_EC2_METADATA_DISABLED=true KILLS_FILE=$WORK/kills
services=tables
if [[ " $* " == *" tofu "* ]]; then services=s3,tables; fi
holdfast dev up --dir cluster --sparse --disk-size 32GiB --serve "$services" >cluster.log 2>&1 &
for service in ${services/,/ }; do
    wait_for "the store" test -s "cluster/$service.env"
    # shellcheck source=/dev/null
    . "cluster/$service.env"
done
export AWS_CA_BUNDLE=$WORK/ca.crt NODE_EXTRA_CA_CERTS=$WORK/ca.crt
holdfast tables key get default admin --ca-file "$AWS_CA_BUNDLE" >/dev/null
start_kills

for client in "$@"; do
    for scheme in http https; do
        export AWS_ENDPOINT_URL_DYNAMODB=$scheme://127.0.0.1:$PORT TABLE_NAME=$client-$scheme
        run_during_kills "$client" "$scheme"
    done
done
kill "$killer"
holdfast tables check default
((failures == 0)) || fail "a client has failed"
