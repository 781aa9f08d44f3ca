#!/usr/bin/env bash
# Installs the pinned clients of clients.sh, and builds their test programs. The names of other clients are ignored.
#
# Usage: install.sh DIRECTORY CLIENT...
#
# What was built from the same sources is kept, so a second run needs no network.
set -euo pipefail
HERE=$(dirname "$(realpath "$0")")
CACHE=$(realpath --canonicalize-missing "$1")
shift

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
    sums=$(cd "$HERE/$1" && sha256sum ../install.sh ./*.*)
    if [[ -f $directory/installed && $(<"$directory/installed") == "$sums" ]]; then return; fi
    echo "building e2e/s3/$1"
    rm -rf "$directory"
    cp --recursive "$HERE/$1" "$directory"
    cd "$directory"
    "build_$1"
    echo "$sums" >installed
)

build_node() {
    npm ci --prefer-offline --ignore-scripts --no-audit --no-fund --no-update-notifier --loglevel=error
    node_modules/.bin/tsc
}

build_java() {
    mvn --batch-mode --quiet dependency:copy-dependencies
    javac -Xlint:all -Werror --class-path 'target/dependency/*' ./*.java
}

build_go() {
    CGO_ENABLED=0 go vet .
    CGO_ENABLED=0 go build -buildvcs=false -o use-sdk .
}

mkdir --parents "$CACHE"
exec 9>"$CACHE/lock"
flock 9
for client in "$@"; do
    case $client in
    java1 | java2) from_sources java ;;
    js2 | js3) from_sources node ;;
    go2) from_sources go ;;
    mc) from_conda mc minio-client=2025.08.13.08.35.41 ;;
    s3fs) from_conda s3fs s3fs-fuse=1.97 ;;
    tofu) from_conda tofu opentofu=1.11.5 terraform-provider-aws=6.46.0 ;;
    chromium)
        from_sources node
        from_debian chromium chromium
        from_debian certutil libnss3-tools
        ;;
    esac
done
