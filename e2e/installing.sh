# shellcheck shell=bash
# For the scripts that install clients of AWS from the sources in $HERE. It creates the directory $CACHE for them, and locks it.
set -euo pipefail

# from_conda NAME PACKAGE...
from_conda() {
    local directory=$CACHE/$1
    shift
    if [[ -f $directory/installed && $(<"$directory/installed") == "$*" ]]; then return; fi
    echo "installing $*"
    rm -rf "$directory"
    micromamba create --yes --quiet --prefix "$directory" --override-channels --channel conda-forge "$@"
    echo "$*" >"$directory/installed"
}

# from_debian PROGRAM PACKAGE: it is not pinned, because Debian serves only its current version.
from_debian() {
    if command -v "$1" >/dev/null; then return; fi
    "$HERE/../apt-get" update -qq
    "$HERE/../apt-get" install -qq --yes --no-install-recommends "$2"
}

# from_sources NAME: runs build_NAME in a copy of that directory.
from_sources() (
    local directory=$CACHE/$1 sums
    sums=$(cd "$HERE/$1" && sha256sum ../install.sh ../../installing.sh ./*.*)
    if [[ -f $directory/installed && $(<"$directory/installed") == "$sums" ]]; then return; fi
    echo "building e2e/${HERE##*/}/$1"
    rm -rf "$directory"
    cp --recursive "$HERE/$1" "$directory"
    cd "$directory"
    "build_$1"
    echo "$sums" >installed
)

build_node() {
    npm ci --engine-strict --prefer-offline --ignore-scripts --no-audit --no-fund --no-update-notifier --loglevel=error
    node_modules/.bin/tsc
}

build_java() {
    mvn --batch-mode --quiet enforcer:enforce dependency:copy-dependencies
    javac --release 25 -Xlint:all -Werror --class-path 'target/dependency/*' ./*.java
}

build_go() {
    CGO_ENABLED=0 go vet .
    CGO_ENABLED=0 go build -buildvcs=false -o use-sdk .
}

mkdir --parents "$CACHE"
exec 9>"$CACHE/lock"
flock 9
