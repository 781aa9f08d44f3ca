#!/usr/bin/env bash
# Runs ceph/s3-tests against a store. `python3` needs its requirements. Further arguments go to pytest.
#
# Usage: suite.sh ABSOLUTE_PATH_OF_THE_CHECKOUT [ARGUMENT...]
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/../isolated.sh"

[[ ${1:-} == /* && -d $1/s3tests ]] || fail "give the absolute path of a checkout of ceph/s3-tests"
isolate python3
export HOLDFAST_CLUSTER=$WORK/cluster S3TEST_CONF=$WORK/suite.conf
holdfast dev up --dir cluster --sparse --disk-size 16GiB --serve s3 >cluster.log 2>&1 &
wait_for "the store" test -s cluster/s3.env
holdfast s3 set default --day-seconds 10 --json |
    jq -r '.status.endpoints[0] | split("[/:]+"; "") | "[DEFAULT]\nhost = \(.[1])\nport = \(.[2])\nis_secure = False"' >suite.conf
printf '%s\n' '[fixtures]' 'bucket prefix = suite-{random}-' >>suite.conf
for user in "s3 main" "s3 alt" "s3 tenant" iam "iam root" "iam alt root"; do
    printf '%s\n' "[$user]" "display_name = holdfast" "user_id = holdfast" "email = none" "tenant = none" "api_name = holdfast"
    holdfast s3 key create default "${user// /-}" --create-buckets --json |
        jq -r '"access_key = \(.AWS_ACCESS_KEY_ID)\nsecret_key = \(.AWS_SECRET_ACCESS_KEY)"'
done >>suite.conf

mapfile -t tests < <(python3 "$here/selection.py" "$1")
cd "$1"
status=0
python3 -m pytest --quiet "${@:2}" "${tests[@]}" || status=$?
holdfast s3 check default --data
exit "$status"
