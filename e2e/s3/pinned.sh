# shellcheck shell=bash
# What the clients of install.sh do. They run like those of users.sh.

# shellcheck disable=SC2034 # For clients.sh.
readonly PINNED_CLIENTS=(java1 java2 js2 js3 go2 mc s3fs tofu chromium)

use_java1() {
    run_java "$CACHE/java" UseSdk1
}

use_java2() {
    run_java "$CACHE/java" UseSdk2
}

use_js2() {
    node "$CACHE/node/use-sdk2.ts"
}

use_js3() {
    node "$CACHE/node/use-sdk3.ts"
}

use_go2() {
    "$CACHE/go/use-sdk"
}

use_chromium() {
    export HOME=$PWD
    mkdir --parents .pki/nssdb
    certutil -d sql:.pki/nssdb -N --empty-password
    certutil -d sql:.pki/nssdb -A -n store -t C,, -i "$AWS_CA_BUNDLE"
    node "$CACHE/node/use-chromium.ts" "$(command -v chromium)"
}

# status_of PATH [OPTION...]: prints the status of a request, and leaves the answer in the file `body`. Only a request without a whole
# answer is repeated, whereas curl's own --retry would also hide errors of the server.
status_of() {
    local status
    for _ in 1 2 3 4 5; do
        if status=$(curl --silent --show-error --output body --write-out '%{http_code}' "${@:2}" "$AWS_ENDPOINT_URL/$1"); then
            echo "$status"
            return
        fi
        sleep 0.2
    done
    return 1
}

# download_with_mc SOURCE DIRECTORY: mc does not repeat a download whose connection breaks within the body. Any other error is final.
download_with_mc() {
    for _ in 1 2 3 4 5; do
        if mc mirror --preserve "$1" "$2" 2>errors && [[ ! -s errors ]]; then return; fi
        cat errors
        grep --quiet --extended-regexp 'unexpected EOF|connection reset' errors || return 1
        rm -rf "$2"
    done
    return 1
}

use_mc() {
    local bucket=store/$BUCKET_NAME
    local remote=$bucket/$PREFIX
    export PATH=$CACHE/mc/bin:$PATH MC_CONFIG_DIR=$PWD/config MC_UPDATE=off
    mc alias set store "$AWS_ENDPOINT_URL" "$AWS_ACCESS_KEY_ID" "$AWS_SECRET_ACCESS_KEY"

    make_files 20 20
    chmod 640 files/small/aaaa
    mc mirror --preserve files "$remote/first"
    mc mirror --preserve "$remote/first" "$remote/second"
    download_with_mc "$remote/second" copy
    diff --recursive files copy
    expect_equal 640 "$(stat --format %a copy/small/aaaa)"

    mc ilm rule add --prefix "$PREFIX/" --expire-days 30 "$bucket"
    mc ilm rule ls --json "$bucket" >rules
    expect_equal 30 "$(jq '.config.Rules[] | select(.Filter.Prefix == env.PREFIX + "/") | .Expiration.Days' rules)"

    mc anonymous set download "$remote/first"
    expect_equal download "$(mc anonymous get --json "$remote/first" | jq -r .permission)"
    expect_equal 200 "$(status_of "$BUCKET_NAME/$PREFIX/first/small/aaaa")"
    cmp body files/small/aaaa
    expect_equal 403 "$(status_of "$BUCKET_NAME/$PREFIX/second/small/aaaa")"
    mc anonymous set none "$remote/first"
    expect_equal 403 "$(status_of "$BUCKET_NAME/$PREFIX/first/small/aaaa")"

    mc anonymous set download "$bucket"
    expect_equal 200 "$(status_of "$BUCKET_NAME?list-type=2")"
    expect_equal 403 "$(status_of "$BUCKET_NAME/$PREFIX/anonymous" --upload-file files/small/aaaa)"
    mc anonymous set none "$bucket"
    expect_equal 403 "$(status_of "$BUCKET_NAME?list-type=2")"

    mc rm --recursive --force "$remote"
    mc ls --recursive "$bucket" >listing
    expect_equal "" "$(<listing)"
    # It asks until the answer is yes.
    timeout "$WAIT_SECONDS_MAX" mc ready store
}

mount_bucket() {
    # By default it does not start on a host whose own disk is nine tenths full.
    "$CACHE/s3fs/bin/s3fs" "$BUCKET_NAME" mounted -f -o free_space_ratio=0 \
        -o "url=$AWS_ENDPOINT_URL,region=$AWS_REGION,use_path_request_style" &
    wait_for "the mount" mountpoint mounted
}

list_attributes() {
    find "$1" -printf '%P %y %m %U:%G %Ts %l\n' | sort
}

use_s3fs() {
    local remote=mounted/$PREFIX
    make_files 20 30
    ln --symbolic large files/link
    chown 12:34 files/small/aaaa
    touch --date 2020-02-02 files/small/aaab
    mkdir mounted
    mount_bucket
    trap 'umount mounted' EXIT
    mkdir "$remote"
    cp --archive files "$remote/first"
    mv "$remote/first" "$remote/second"
    chmod 600 {files,"$remote/second"}/{large,empty}

    # A new mount has nothing in its cache.
    umount mounted
    wait $!
    mount_bucket
    expect_equal second "$(ls "$remote")"
    diff --recursive files "$remote/second"
    diff <(list_attributes files) <(list_attributes "$remote/second")
    rm --recursive "$remote"
    expect_equal "" "$(ls mounted 2>&1)"
}

# signed_status_of PATH
signed_status_of() {
    status_of "$1" --aws-sigv4 "aws:amz:$AWS_REGION:s3" --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD'
}

use_tofu() {
    local bucket=$BUCKET_NAME-$PREFIX
    export PATH=$CACHE/tofu/bin:$PATH TF_VAR_bucket=$bucket TF_CLI_ARGS=-no-color CHECKPOINT_DISABLE=1
    cp "$HERE/tofu/main.tf" .
    tofu fmt -check -diff
    tofu init -plugin-dir "$CACHE/tofu/plugins"
    tofu apply -auto-approve
    expect_equal 200 "$(signed_status_of "$bucket/greeting.txt")"
    expect_equal hello "$(<body)"
    # It reads every setting back, and fails if one differs.
    tofu plan -detailed-exitcode
    tofu destroy -auto-approve
    expect_equal 404 "$(signed_status_of "$bucket")"
}
