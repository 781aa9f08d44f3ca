#!/usr/bin/env bash
# A snapshot carries keys, history, leases and users from a keyspace to etcd, and from etcd to a keyspace. A damaged one
# is refused, and leaves the keyspace usable.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/cluster.sh"

readonly ROOT=root:secret
# A debug build takes seconds to check a password.
readonly TIMEOUT=${WAIT_SECONDS_MAX}s

# Each of these runs a command with etcdctl directed at one store, as its user root.
at_keyspace() (
    exports=$(holdfast keyspace credentials "$1" --dir "credentials-$1") || fail "no credentials for $1"
    eval "$exports"
    ETCDCTL_COMMAND_TIMEOUT=$TIMEOUT ETCDCTL_DIAL_TIMEOUT=$TIMEOUT "${@:2}"
)

at_etcd() (
    unset "${!ETCDCTL_@}"
    ETCDCTL_ENDPOINTS=http://127.0.0.1:$1 ETCDCTL_USER=$ROOT "${@:2}"
)

# start_etcd DIRECTORY PORT
start_etcd() {
    etcd --data-dir "$1" --listen-client-urls "http://127.0.0.1:$2" --advertise-client-urls "http://127.0.0.1:$2" \
        --listen-peer-urls "http://127.0.0.1:$(($2 + 1))" >"$1.log" 2>&1 &
    wait_for "etcd on $1" at_etcd "$2" etcdctl endpoint health
}

revision() {
    etcdctl get any --write-out json | jq -e .header.revision
}

fill() {
    local number lease bytes
    for number in $(seq 30); do etcdctl put "app/$((number % 7))" "value $number"; done
    # The history begins with a deletion, which a compaction must keep for watchers.
    etcdctl del app/1
    etcdctl compact --physical "$(revision)"
    for bytes in 0 4000 4096 70000 1400000; do
        head -c "$bytes" /dev/urandom >value
        if ((bytes == 0)); then etcdctl put large/0 ""; else etcdctl put "large/$bytes" <value; fi
    done
    etcdctl put $'binary/\xff\x01' value
    for number in $(seq 10); do
        { echo && seq -f "put many/$number/%g value" 100 && echo && echo; } | etcdctl txn
    done
    etcdctl del --prefix many/3/
    etcdctl put app/1 again
    for number in 3600 7200; do
        lease=$(etcdctl lease grant "$number" | cut -d ' ' -f 2)
        etcdctl put --lease "$lease" "leased/$number" value
        etcdctl put --lease "$lease" app/2 "moves to the later lease"
    done
    etcdctl lease grant 9000
    etcdctl del app/3
    etcdctl role add reader
    etcdctl role grant-permission --prefix reader read app/
    etcdctl user add alice:password
    etcdctl user grant-role alice reader
    etcdctl user add bob --no-password
    etcdctl user add "$ROOT"
    etcdctl user grant-role root root
    etcdctl auth enable
}

# Prints all that has to be equal. It ends with writes, which shows that both stores go on alike.
describe() {
    # That of the compaction.
    local first=32 last number lease name
    last=$(revision)
    echo "revision $last"
    ! etcdctl get app/0 --rev $((first - 1)) 2>refusal || fail "a compacted revision can be read"
    grep '^Error: .*compacted' refusal
    for number in $(seq "$first" "$last"); do
        printf 'at %s: ' "$number"
        etcdctl get --prefix "" --rev "$number" --write-out json | jq -c .kvs | sha256sum
    done
    for lease in $(etcdctl lease list | tail -n +2 | sort); do
        etcdctl lease timetolive --keys "$lease" --write-out json | jq -c '[.id, ."granted-ttl", (.keys // [] | sort)]'
    done
    for name in $(etcdctl user list); do etcdctl user get "$name"; done
    etcdctl role get reader
    etcdctl auth status
    ETCDCTL_USER=alice:password etcdctl get app/0
    ! ETCDCTL_USER=alice:password etcdctl put app/0 forbidden 2>refusal || fail "a reader can write"
    grep '^Error: .*permission denied' refusal
    for lease in $(etcdctl lease list | tail -n +2 | sort); do etcdctl lease revoke "$lease"; done
    etcdctl put end value
    etcdctl watch --prefix "" --rev "$first" --write-out json >watched &
    wait_for "the history" grep -q "\"key\":\"$(printf end | base64)\"" watched
    kill $!
    wait $! || true
    jq -c '.Events[]' watched
}

# A snapshot is taken from one endpoint.
save() {
    ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*} etcdctl snapshot save "$1" >>save.log 2>&1
}

compare() {
    diff "$1" "$2" | cut -c -200 || fail "$1 and $2 differ"
    echo "ok: $1 and $2 agree in $(grep -c '^at ' "$1") revisions and $(grep -c '"kv"' "$1") events"
}

# refuse KEYSPACE FILE
refuse() {
    ! holdfast keyspace import "$1" "$2" >refusal 2>&1 || fail "$2 was imported into $1"
    echo "refused $2: $(<refusal)"
    at_keyspace "$1" etcdctl get any || fail "the keyspace $1 is unusable after $2"
}

isolate etcdctl etcd etcdutl
start_cluster

at_keyspace default fill >fill.log 2>&1
at_keyspace default save out.db
etcdutl snapshot status out.db
etcdutl snapshot restore out.db --data-dir restored >restore.log 2>&1
start_etcd restored 3379
at_keyspace default describe >keyspace
at_etcd 3379 describe >restored-etcd
compare keyspace restored-etcd

start_etcd original 4379
at_etcd 4379 fill >>fill.log 2>&1
at_etcd 4379 save in.db
holdfast keyspace create moved --size 1Mi >/dev/null
size=$(stat --format %s in.db)
: >empty.db
head -c $((size / 2)) in.db >half.db
head -c -1 in.db >short.db
cp in.db damaged.db
printf damage | dd of=damaged.db bs=1 seek=$((size / 2)) conv=notrunc status=none
head -c "$size" /dev/urandom >random.db
for file in empty.db half.db short.db damaged.db random.db; do refuse moved "$file"; done
refuse moved - <half.db
refuse default in.db
# This one is refused midway, after which only another import helps.
! holdfast keyspace import moved in.db 2>refusal || fail "a snapshot of more than 1MiB was imported into 1MiB"
echo "refused in.db: $(<refusal)"
holdfast keyspace set moved --size 16Mi >/dev/null
holdfast keyspace import moved in.db >/dev/null
at_etcd 4379 describe >etcd
at_keyspace moved describe >imported-keyspace
compare etcd imported-keyspace
