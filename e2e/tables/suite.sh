#!/usr/bin/env bash
# Runs test/alternator of ScyllaDB's tag scylla-6.2.3 against a table store. `python3` needs boto3, pytest and requests. With --moves,
# ranges move between the parts all the time. Further arguments go to pytest.
#
# Usage: suite.sh [--moves] ABSOLUTE_PATH_OF_THE_CHECKOUT [ARGUMENT...]
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/../isolated.sh"

moves=false
if [[ ${1:-} == --moves ]]; then
    moves=true
    shift
fi
[[ ${1:-} == /* && -d $1/test/alternator ]] || fail "give the absolute path of a checkout of scylladb/scylladb"
isolate python3
export HOLDFAST_CLUSTER=$WORK/cluster HOLDFAST_TABLES_MOVE_CONSTANTLY=$moves AWS_EC2_METADATA_DISABLED=true
holdfast dev up --dir cluster --sparse --disk-size 16GiB --serve tables >cluster.log 2>&1 &
wait_for "the store" test -s cluster/tables.env
holdfast tables create suite --size 1Gi --parts 3 --tls optional --json >store.json
holdfast tables key create suite suite --access owner --json >key.json
url=$(jq -r '.status.endpoints[0] | sub("^https"; "http")' store.json)
AWS_ACCESS_KEY_ID=$(jq -r .AWS_ACCESS_KEY_ID key.json)
AWS_SECRET_ACCESS_KEY=$(jq -r .AWS_SECRET_ACCESS_KEY key.json)
export AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY

# The rest of the checkout's directory `test` would need a build of ScyllaDB.
mkdir test
touch test/__init__.py
cp -R "$1/test/alternator" test
cp "$here/selection.py" .
python3 -m pytest -p selection --quiet --tb short -rfEsx --url "$url" "${@:2}" test/alternator
holdfast tables check suite
