#!/usr/bin/env bash
# Runs tests/integration of PynamoDB 6.1.0 against a table store. `python3` needs botocore, pytest and typing_extensions. Further
# arguments go to pytest.
#
# Usage: pynamodb.sh ABSOLUTE_PATH_OF_THE_CHECKOUT [ARGUMENT...]
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/../isolated.sh"

# It expects other tables in another region, whereas a store has the same ones for the clients of all regions.
readonly TEST_OF_REGIONS=tests/integration/test_transaction_integration.py::test_transact_write__error__different_regions

[[ ${1:-} == /* && -d $1/pynamodb ]] || fail "give the absolute path of a checkout of pynamodb/PynamoDB"
isolate python3
export HOLDFAST_CLUSTER=$WORK/cluster AWS_EC2_METADATA_DISABLED=true
holdfast dev up --dir cluster --sparse --disk-size 16GiB --serve tables >cluster.log 2>&1 &
wait_for "the store" test -s cluster/tables.env
# shellcheck source=/dev/null
. cluster/tables.env
export PYNAMODB_INTEGRATION_TEST_DDB_URL=$AWS_ENDPOINT_URL_DYNAMODB

cd "$1"
# The plugin pytest-env would replace the keys with those of the checkout.
PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python3 -m pytest --quiet --tb short --deselect "$TEST_OF_REGIONS" "${@:2}" tests/integration
holdfast tables check default
