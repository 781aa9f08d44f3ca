#!/usr/bin/env bash
# Patroni elects a primary through the JSON gateway, keeps it while the holder is killed and paused, and replaces it when
# it dies. The user nobody has to be able to run patroni and PostgreSQL's programs.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/cluster.sh"

readonly MEMBERS=(1 2)

# PostgreSQL refuses to run as root.
start_member() {
    cat >"patroni/$1.yaml" <<END
scope: test
name: member-$1
restapi: {listen: "127.0.0.1:800$1", connect_address: "127.0.0.1:800$1"}
etcd3:
  hosts: ${ETCDCTL_ENDPOINTS//https:\/\//}
  protocol: https
  cacert: $WORK/patroni/ca.crt
  cert: $WORK/patroni/tls.crt
  key: $WORK/patroni/tls.key
bootstrap:
  # The shortest lease that Patroni accepts.
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 9}
postgresql:
  listen: 127.0.0.1:543$1
  connect_address: 127.0.0.1:543$1
  data_dir: $WORK/patroni/data-$1
  pgpass: $WORK/patroni/pgpass-$1
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
  parameters: {unix_socket_directories: "", dynamic_shared_memory_type: mmap}
END
    HOME=$WORK/patroni setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups \
        patroni "patroni/$1.yaml" >"member-$1.log" 2>&1 &
    member_pids[$1]=$!
    disown
}

# sql MEMBER STATEMENT
sql() {
    psql --no-psqlrc --quiet --tuples-only --no-align "postgres://postgres@127.0.0.1:543$1" --command "$2"
}

# The name of the leader, and the revision of its election.
leader() {
    etcdctl get /service/test/leader --write-out json | jq -er '.kvs[0] | "\(.value | @base64d) \(.create_revision)"'
}

# Both the start and the timeline change if the primary is demoted and promoted again.
primary_state() {
    sql "$primary" "select pg_postmaster_start_time(), left(pg_walfile_name(pg_current_wal_lsn()), 8)"
}

has_all_rows() {
    [[ $(sql "$standby" "select count(*) from faults") == "$rows" ]]
}

has_more_rounds() {
    (($(grep -c "no action" "member-$1.log") > $2))
}

check_primary() {
    local member
    for member in "${MEMBERS[@]}"; do
        wait_for "a round of member-$member" has_more_rounds "$member" "$(grep -c "no action" "member-$member.log")"
    done
    [[ $(leader) == "$first_leader" ]] || fail "the leader was $first_leader, and is $(leader)"
    [[ $(primary_state) == "$first_state" ]] || fail "the primary was restarted or demoted"
    sql "$primary" "insert into faults default values"
    rows=$((rows + 1))
    wait_for "the row on the standby" has_all_rows
}

isolate etcdctl patroni postgres initdb pg_ctl pg_basebackup pg_controldata pg_isready psql setpriv
start_cluster
holdfast keyspace credentials default --dir patroni >/dev/null
chown -R nobody patroni
chmod o+x "$WORK"
member_pids=()
for member in "${MEMBERS[@]}"; do start_member "$member"; done
for member in "${MEMBERS[@]}"; do wait_for "member-$member" has_more_rounds "$member" 0; done

first_leader=$(leader)
primary=${first_leader//member-/}
primary=${primary% *}
standby=$((3 - primary))
first_state=$(primary_state)
rows=0
sql "$primary" "create table faults ()"
check_primary
disturb 90 check_primary

kill -KILL "${member_pids[primary]}" "$(head -n 1 "patroni/data-$primary/postmaster.pid")"
died_at=$SECONDS
wait_for "the promotion of member-$standby" sql "$standby" "create table promoted ()"
has_all_rows || fail "the new primary lacks rows"
echo "ok: member-$primary stayed the primary on timeline $((16#${first_state#*|}));" \
    "member-$standby followed $((SECONDS - died_at)) s after its death"
