# shellcheck shell=bash
# For the scripts that run clients of AWS against the first store of a cluster, while its servers are killed in turn.
#
# Such a script sets $HERE, $SERVICE and $PORT. For each client it has a function use_CLIENT, and an entry in $PROGRAMS.

readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/holdfast-e2e/tools/s3-clients
# A supervisor gives up after six deaths within a minute, and there are three servers.
readonly KILL_INTERVAL_SECONDS=5

failures=0

# install_and_isolate CLIENT...
install_and_isolate() {
    local programs=(nft curl) client needed
    for client in "$@"; do
        [[ -v PROGRAMS[$client] ]] || fail "there is no client $client, only ${!PROGRAMS[*]}"
        read -ra needed <<<"${PROGRAMS[$client]}"
        programs+=("${needed[@]}")
    done
    # The script starts again as the first process of its namespaces, where it reaches no registry.
    (($$ == 1)) || "$HERE/install.sh" "$CACHE" "$@"
    isolate "${programs[@]}"
}

# Like a Service, 127.0.0.1 passes each new connection to one of these servers.
route_to() {
    local number=0 targets='' server
    for server in "$@"; do targets+="$((number++)) : $server, "; done
    nft "flush ruleset; table ip service { chain output { type nat hook output priority -100;
        ip daddr 127.0.0.1 tcp dport $PORT dnat to numgen random mod $# map { $targets }; }; }"
}

# A server is killed without warning, and leaves the route only afterwards.
kill_in_turn() {
    local servers=("$@") pid
    while sleep "$KILL_INTERVAL_SECONDS"; do
        pid=$(pgrep --newest --full "holdfast serve $SERVICE .*--address ${servers[0]} ")
        kill -KILL "$pid"
        route_to "${servers[@]:1}"
        echo "${servers[0]}" >>kills
        wait_for "the server ${servers[0]}" curl --silent --fail "http://${servers[0]}:$PORT/"
        servers=("${servers[@]:1}" "${servers[0]}")
        route_to "${servers[@]}"
    done
}

has_three_servers() {
    mapfile -t servers < <(holdfast "$SERVICE" get default --json | jq -r '.status.endpoints[] | split("[/:]+"; "")[1]')
    ((${#servers[@]} == 3))
}

# The process $killer adds a line to the file `kills` for each one.
start_kills() {
    wait_for "all servers" has_three_servers
    route_to "${servers[@]}"
    touch kills
    kill_in_turn "${servers[@]}" >killer.log 2>&1 &
    killer=$!
}

# run_during_kills CLIENT SCHEME: repeats the client until a kill has met it. Each round has an empty directory and a new $PREFIX.
# It counts $failures instead of returning a status, since a caller that tests one would turn off `set -e` in the client.
run_during_kills() {
    local name=$1-$2 began=$SECONDS rounds=0 outcome=ok former_kills
    former_kills=$(wc -l <kills)
    while [[ $outcome == ok ]] && ((rounds == 0 || $(wc -l <kills) == former_kills)); do
        kill -0 "$killer" || fail "the kills have ended"
        export PREFIX=round-$((rounds += 1))
        (mkdir --parents "$name/$PREFIX" && cd "$_" || exit; "use_$1") >"$name.log" 2>&1 &
        wait $! || outcome=FAILED
    done
    echo "$outcome: $1 over $2, $rounds rounds in $((SECONDS - began)) s with $(($(wc -l <kills) - former_kills)) kills"
    if [[ $outcome != ok ]]; then
        failures=$((failures + 1))
        tail --lines 20 "$name.log"
    fi
}

# run_java DIRECTORY CLASS
run_java() {
    keytool -importcert -noprompt -file "$AWS_CA_BUNDLE" -keystore ca.p12 -storepass secret
    # The frames of the SDK would push an error out of the end of the log.
    timeout "$WAIT_SECONDS_MAX" java -Djavax.net.ssl.trustStore=ca.p12 -Djavax.net.ssl.trustStorePassword=secret \
        --class-path "$1:$1/target/dependency/*" "$2" 2>&1 | sed "/at .*amazon/d"
}

# expect_equal EXPECTED ACTUAL
expect_equal() {
    [[ $2 == "$1" ]] || fail "line ${BASH_LINENO[0]} of ${BASH_SOURCE[1]##*/} expected '$1', and got '$2'"
}
