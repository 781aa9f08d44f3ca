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
# shellcheck source-path=SCRIPTDIR
. "$HERE/../installing.sh"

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
