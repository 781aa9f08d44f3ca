#!/usr/bin/env bash
# Installs the clients of clients.sh beside those of S3, and builds their test programs.
#
# Usage: install.sh DIRECTORY CLIENT...
set -euo pipefail
HERE=$(dirname "$(realpath "$0")")
CACHE=$(realpath --canonicalize-missing "$1/tables")
shift
# shellcheck source-path=SCRIPTDIR
. "$HERE/../installing.sh"

build_python() {
    python3 -m venv .
    bin/pip install --quiet --disable-pip-version-check --requirement requirements.txt
}

for client in "$@"; do
    case $client in
    boto3 | celery | powertools) from_sources python ;;
    java2) from_sources java ;;
    js3) from_sources node ;;
    go2) from_sources go ;;
    aws | tofu) from_conda aws awscli=2.36.47 ;;&
    tofu) "$HERE/../s3/install.sh" "$CACHE/.." tofu ;;
    esac
done
