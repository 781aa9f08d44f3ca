# shellcheck shell=bash
# What each client of clients.sh does. It runs in an empty directory, and may use $PREFIX of the bucket $BUCKET_NAME.

# shellcheck disable=SC2034 # For clients.sh.
declare -rA PROGRAMS=(
    [boto3]=python3 [aws]=aws [rclone]=rclone [restic]=restic [pyarrow]=python3 [deltalake]=python3
    [barman]="barman-cloud-backup initdb pg_ctl psql setpriv" [registry]="docker-registry skopeo" [backup]=aws
    # These are in pinned.sh.
    [java1]="java keytool" [java2]="java keytool" [js2]=node [js3]=node [go2]="" [mc]="" [s3fs]=mountpoint [tofu]=""
    [chromium]="node chromium certutil"
)

# make_files COUNT MIB: so many small files, some with odd names, and a large one.
make_files() {
    mkdir --parents files/small 'files/ü & <b>'
    head --bytes "$(($1 * 3))K" /dev/urandom | split --bytes 3K --suffix-length 4 - files/small/
    head --bytes "$2M" /dev/urandom >files/large
    echo odd | tee 'files/ü & <b>/100% +?#' 'files/ space ' >'files/a=b;c,"d"'
    : >files/empty
}

use_boto3() {
    python3 "$HERE/objects.py"
}

# Repeats a command of `aws s3` until it has nothing left to do. Version 2.36 does not repeat a download whose connection breaks
# within the body, and reports nothing at all about a file whose three attempts got no answer. Any other error fails the case, and so
# does a transfer that was reported as done and is needed again.
aws_until_done() {
    : >reported
    for _ in 1 2 3 4 5; do
        if aws s3 "$@" >output 2>errors && [[ ! -s output ]]; then return; fi
        if grep --invert-match 'Connection broken' errors; then return 1; fi
        grep --only-matching '[a-z]*: .*' output | sed 's/ *$//' >>reported || true
        if sort reported | uniq --repeated | grep .; then return 1; fi
    done
    return 1
}

use_aws() {
    make_files 1000 200
    aws_until_done sync --no-progress files "s3://$BUCKET_NAME/$PREFIX/first"
    aws_until_done mv --no-progress --recursive "s3://$BUCKET_NAME/$PREFIX/first" "s3://$BUCKET_NAME/$PREFIX/second"
    aws_until_done sync --no-progress "s3://$BUCKET_NAME/$PREFIX/second" copy
    diff --recursive files copy
    curl --silent --fail --retry 3 --retry-all-errors "$(aws s3 presign "s3://$BUCKET_NAME/$PREFIX/second/small/aaaa")" | cmp - files/small/aaaa
    aws_until_done rm --recursive "s3://$BUCKET_NAME/$PREFIX"
    [[ -z $(aws s3 ls "s3://$BUCKET_NAME") ]]
}

use_rclone() {
    local remote=":s3,provider=Other,env_auth,endpoint='$AWS_ENDPOINT_URL':$BUCKET_NAME/$PREFIX"
    # It does not start with this variable, and takes SSL_CERT_FILE.
    unset AWS_CA_BUNDLE
    make_files 200 20
    rclone sync files "$remote/first"
    rm files/small/aab?
    rclone sync files "$remote/first"
    rclone move "$remote/first" "$remote/second"
    rclone check --download files "$remote/second"
}

use_restic() {
    export RESTIC_REPOSITORY=s3:$AWS_ENDPOINT_URL/$BUCKET_NAME/$PREFIX RESTIC_PASSWORD=secret
    restic init
    for _ in 1 2; do
        make_files 200 20
        restic backup files
    done
    restic forget --keep-last 1
    restic prune
    restic check --read-data
    restic restore latest --target copy
    diff --recursive files copy/files
}

use_pyarrow() {
    python3 "$HERE/tables.py" parquet
}

use_deltalake() {
    AWS_ALLOW_HTTP=true python3 "$HERE/tables.py" delta
}

# PostgreSQL refuses to run as root.
as_nobody() {
    HOME=$PWD setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups "$@"
}

use_barman() {
    local place=(--endpoint-url "$AWS_ENDPOINT_URL" "s3://$BUCKET_NAME/$PREFIX" main) point
    export PGHOST=127.0.0.1 PGUSER=postgres PGOPTIONS=--client-min-messages=warning
    cp "$AWS_CA_BUNDLE" ca.crt
    export AWS_CA_BUNDLE=$PWD/ca.crt
    chmod o+x "$WORK"
    chown nobody .
    as_nobody initdb --username postgres --no-sync data
    printf '%s\n' "archive_mode = on" "archive_command = 'barman-cloud-wal-archive ${place[*]} %p'" "unix_socket_directories = ''" \
        "dynamic_shared_memory_type = mmap" >>data/postgresql.conf
    as_nobody pg_ctl start --pgdata data --log postgres.log
    psql --command "create table numbers as select generate_series(1, 100000)"
    as_nobody barman-cloud-backup --immediate-checkpoint "${place[@]}"
    psql --command "insert into numbers select generate_series(1, 200000)"
    point=$(psql --tuples-only --command "select clock_timestamp()")
    psql --command "drop table numbers" --command "select pg_switch_wal()"
    as_nobody pg_ctl stop --pgdata data

    as_nobody barman-cloud-restore "${place[@]}" latest restored
    printf '%s\n' "archive_mode = off" "restore_command = 'barman-cloud-wal-restore ${place[*]} %f %p'" \
        "recovery_target_time = '$point'" "recovery_target_action = promote" >>restored/postgresql.conf
    as_nobody touch restored/recovery.signal
    chmod 700 restored
    as_nobody pg_ctl start --pgdata restored --log restored.log
    wait_for "the end of the recovery" psql --command "create table recovered ()"
    [[ $(psql --tuples-only --no-align --command "select count(*) from numbers") == 300000 ]]
    as_nobody pg_ctl stop --pgdata restored
}

use_registry() {
    local tag image=docker://127.0.0.1:5000/shop
    # Like rclone.
    unset AWS_CA_BUNDLE
    jq --null-input '{version: "0.1", http: {addr: "127.0.0.1:5000"}, storage: {delete: {enabled: true}, s3: {
        accesskey: env.AWS_ACCESS_KEY_ID, secretkey: env.AWS_SECRET_ACCESS_KEY, region: env.AWS_REGION,
        regionendpoint: env.AWS_ENDPOINT_URL, bucket: env.BUCKET_NAME, rootdirectory: env.PREFIX}}}' >registry.yml
    docker-registry serve registry.yml >registry.log 2>&1 &
    # shellcheck disable=SC2064 # The process is known now.
    trap "kill $!" EXIT
    wait_for "the registry" curl --silent --fail http://127.0.0.1:5000/v2/
    for tag in old new; do
        make_files 10 40
        tar --create files | gzip --fast >"$tag.tar.gz"
        skopeo copy --dest-tls-verify=false "tarball:$tag.tar.gz" "$image:$tag"
    done
    skopeo delete --tls-verify=false "$image:old"
    docker-registry garbage-collect registry.yml | grep "3 blobs and 0 manifests eligible for deletion"
    # The registry sends a client to the store for each layer, so that client has to repeat its request as an SDK does.
    skopeo copy --retry-times 3 --src-tls-verify=false "$image:new" dir:pulled
    cmp new.tar.gz "pulled/$(sha256sum new.tar.gz | cut --characters -64)"
}

# start_other_cluster NAME DISK_SIZE
start_other_cluster() {
    export HOLDFAST_CLUSTER=$PWD/$1
    holdfast dev up --dir "$1" --sparse --disk-size "$2" --serve s3 >"$1.log" 2>&1 &
    cluster_pids+=($!)
    trap 'kill "${cluster_pids[@]}"' EXIT
    wait_for "the cluster $1" test -s "$1/s3.env"
}

at_other_cluster() (
    eval "$(holdfast s3 key get "$1" admin --ca-file "$1.crt")"
    aws s3 "${@:2}"
)

# Another cluster backs up a store of its own to this one, and a third one restores it.
use_backup() {
    local part
    export HOLDFAST_BACKUP_STORE=s3://$BUCKET_NAME/$PREFIX HOLDFAST_BACKUP_KEY_FILE=$PWD/key
    holdfast s3 bucket set default "$BUCKET_NAME" --object-lock --cluster "$WORK/cluster"
    export HOLDFAST_BACKUP_LOCK_DAYS=1 AWS_ALLOW_HTTP=true
    start_other_cluster other 2GiB
    make_files 10 40
    at_other_cluster default mb s3://files
    at_other_cluster default sync --only-show-errors files s3://files
    holdfast backup key new --output key
    holdfast backup store create
    holdfast s3 snapshot default now
    for part in 0 1 2; do
        holdfast volume create "part-$part" --from-snapshot "default-s3-$part@now"
        holdfast backup create "part-$part" --json | jq -er .backup >"backup-$part"
    done
    holdfast backup verify
    start_other_cluster successor 4GiB
    for part in 0 1 2; do holdfast backup restore "$(<"backup-$part")" --volume "restored-$part"; done
    holdfast s3 create restored --from-volumes restored-0,restored-1,restored-2
    at_other_cluster restored sync --only-show-errors s3://files copy
    diff --recursive files copy
}
