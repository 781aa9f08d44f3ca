# shellcheck shell=bash
# What each client of clients.sh does. It runs in an empty directory, and creates tables whose names begin with $TABLE_NAME.

# shellcheck disable=SC2034 # For clients.sh.
declare -rA PROGRAMS=([boto3]="" [js3]=node [java2]="java keytool" [go2]="" [aws]="" [tofu]="" [celery]="" [powertools]="")
readonly INSTALLED=$CACHE/tables

# The test programs work until $KILLS_FILE has grown, so each of them needs one round.
run_program() {
    timeout "$WAIT_SECONDS_MAX" "$@"
}

# run_python FILE
run_python() {
    run_program "$INSTALLED/python/bin/python3" "$INSTALLED/python/$1"
}

use_boto3() {
    run_python use_boto3.py
}

use_celery() {
    run_python use_celery.py
}

use_powertools() {
    run_python use_powertools.py
}

use_js3() {
    run_program node "$INSTALLED/node/use-sdk3.ts"
}

use_java2() {
    run_java "$INSTALLED/java" UseSdk2
}

use_go2() {
    run_program "$INSTALLED/go/use-sdk"
}

aws() {
    "$INSTALLED/aws/bin/aws" --output text "$@"
}

# expect_error TEXT COMMAND...
expect_error() {
    if "${@:2}" 2>errors; then fail "${*:2} has succeeded"; fi
    grep "$1" errors || fail "$(<errors)"
}

# create_table NAME KEY: the CLI repeats a request whose answer is lost, and then finds its own table.
create_table() {
    aws dynamodb create-table --table-name "$1" --billing-mode PAY_PER_REQUEST --key-schema "AttributeName=$2,KeyType=HASH" \
        --attribute-definitions "AttributeName=$2,AttributeType=S" 2>errors || grep ResourceInUseException errors || fail "$(<errors)"
}

use_aws() {
    local table=$TABLE_NAME-$PREFIX
    local item=(--table-name "$table" --key '{"id": {"S": "7"}}')
    create_table "$table" id
    aws dynamodb wait table-exists --table-name "$table"
    jq --null-input --arg table "$table" '{($table): [range(25) | {PutRequest: {Item: {id: {S: tostring}}}}]}' >batch.json
    expect_equal 0 "$(aws dynamodb batch-write-item --request-items file://batch.json --query 'length(UnprocessedItems)')"
    expect_equal "$(seq 0 24)" "$(aws dynamodb scan --table-name "$table" --page-size 4 --query 'Items[].[id.S]' | sort -n)"
    aws dynamodb update-item "${item[@]}" --update-expression 'SET price = :net + :tax' \
        --expression-attribute-values '{":net": {"N": "0.1"}, ":tax": {"N": "0.2"}}'
    expect_error ConditionalCheckFailed aws dynamodb delete-item "${item[@]}" --condition-expression 'attribute_not_exists(price)'
    expect_equal 0.3 "$(aws dynamodb get-item "${item[@]}" --query Item.price.N)"
    aws dynamodb delete-table --table-name "$table" 2>errors || grep ResourceNotFoundException errors || fail "$(<errors)"
    expect_error ResourceNotFoundException aws dynamodb get-item "${item[@]}"
}

use_tofu() {
    local name=$TABLE_NAME-$PREFIX
    export PATH=$CACHE/tofu/bin:$PATH TF_VAR_name=$name TF_CLI_ARGS=-no-color CHECKPOINT_DISABLE=1
    aws s3 mb "s3://$name"
    create_table "$name-locks" LockID
    cp "$HERE/tofu/main.tf" .
    tofu fmt -check -diff
    tofu init -plugin-dir "$CACHE/tofu/plugins"

    # It has the lock while it waits for its approval.
    { wait_for "the approval" test -e approved && echo yes; } | tofu apply | tee apply.txt &
    wait_for "the question of tofu apply" grep "Enter a value" apply.txt
    expect_error ConditionalCheckFailedException tofu plan
    grep OperationTypeApply errors
    touch approved
    wait $!
    expect_equal "$name" "$(aws s3 cp "s3://$name/state" - | jq -r '.resources[0].instances[0].attributes.name')"

    # It reads every setting back, and fails if one differs.
    tofu plan -detailed-exitcode
    tofu destroy -auto-approve
    expect_error ResourceNotFoundException aws dynamodb describe-table --table-name "$name"
    expect_equal "$name/state-md5" "$(aws dynamodb scan --table-name "$name-locks" --query 'Items[].LockID.S')"
}
