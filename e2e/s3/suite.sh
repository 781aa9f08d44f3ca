#!/usr/bin/env bash
# Runs all of test_s3.py in ceph/s3-tests against an encrypted store that allows public access. `python3` needs the requirements of the
# suite. Further arguments go to pytest.
#
# Usage: suite.sh ABSOLUTE_PATH_OF_THE_CHECKOUT [ARGUMENT...]
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/../isolated.sh"

[[ ${1:-} == /* && -d $1/s3tests ]] || fail "give the absolute path of a checkout of ceph/s3-tests"
isolate python3
export HOLDFAST_CLUSTER=$WORK/cluster S3TEST_CONF=$WORK/suite.conf
export HOLDFAST_WRAPPING_KEY=$WORK/wrapping.key AWS_EC2_METADATA_DISABLED=true
holdfast backup key new --output wrapping.key >/dev/null
holdfast dev up --dir cluster --sparse --disk-size 16GiB --serve s3 >cluster.log 2>&1 &
wait_for "the store" test -s cluster/s3.env
holdfast s3 create suite --size 4Gi --encrypt --plain-http --allow-public write --day-seconds 10 --json |
    jq -r '.status.endpoints[0] | split("[/:]+"; "") | "[DEFAULT]\nhost = \(.[1])\nport = \(.[2])\nis_secure = False"' >suite.conf
printf '%s\n' '[fixtures]' 'bucket prefix = suite-{random}-' >>suite.conf
for user in "s3 main" "s3 alt" "s3 tenant" iam "iam root" "iam alt root"; do
    printf '%s\n' "[$user]" "display_name = holdfast" "user_id = holdfast" "email = none" "tenant = none" "api_name = holdfast"
    holdfast s3 key create suite "${user// /-}" --create-buckets --allow-public write --json |
        jq -r '"access_key = \(.AWS_ACCESS_KEY_ID)\nsecret_key = \(.AWS_SECRET_ACCESS_KEY)"'
done >>suite.conf

cd "$1"
# The status 1 means that tests have failed, which failures.py judges.
python3 -m pytest --quiet --tb line --junit-xml "$WORK/results.xml" "${@:2}" s3tests/functional/test_s3.py || (($? == 1))
holdfast s3 check suite --data
python3 "$here/failures.py" "$WORK/results.xml"
