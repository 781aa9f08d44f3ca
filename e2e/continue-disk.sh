#!/usr/bin/env bash
# Usage: continue-disk.sh NEW_ARCHIVE [FORMER_ARCHIVE]
#
# Starts the cluster in the former archive, or a new one, and verifies the files of a plain and of an encrypted volume. Then it adds a file
# and a snapshot to each, kills the cluster, and packs it. The lane arm64 passes these archives between architectures.
# shellcheck source=e2e/isolated.sh
source "$(dirname "$0")/isolated.sh"
isolate mkfs.ext4 sha256sum tar

readonly NEW_ARCHIVE=$1 FORMER_ARCHIVE=${2:-}
export HOLDFAST_CLUSTER=$WORK/kept/cluster HOLDFAST_WRAPPING_KEY=$WORK/kept/key

mkdir kept mounted
if [[ -n $FORMER_ARCHIVE ]]; then
    tar --extract --file "$FORMER_ARCHIVE" kept
    holdfast disk check kept/cluster/node-0/disk
fi
holdfast dev up --dir "$HOLDFAST_CLUSTER" --nodes 1 --disk-size 512MiB --sparse >cluster.log 2>&1 &
disown
wait_for "the cluster" grep --quiet "is up" cluster.log
if [[ -z $FORMER_ARCHIVE ]]; then
    holdfast backup key new --output "$HOLDFAST_WRAPPING_KEY"
    holdfast volume create plain --size 64Mi --replicas 1
    holdfast volume create encrypted --size 64Mi --replicas 1 --encrypt
fi

for volume in plain encrypted; do
    holdfast attach "$volume" --mount "$WORK/mounted"
    if [[ -n $FORMER_ARCHIVE ]]; then sha256sum --check "kept/$volume.sums"; fi
    file=$(mktemp "mounted/$(arch)-XXXX")
    head --bytes 8M /dev/urandom | tee "$file" | sha256sum | sed "s,-\$,$file," >>"kept/$volume.sums"
    holdfast detach "$volume"
    holdfast snapshot create "$volume" "after-$(wc --lines <"kept/$volume.sums")"
done

# All processes of this namespace, so that the next start has to replay the log.
kill -KILL -1
wait_for "the end of the cluster" flock --nonblock kept/cluster/node-0/disk true
tar --create --sparse --warning=no-file-ignored --file "$NEW_ARCHIVE" kept
