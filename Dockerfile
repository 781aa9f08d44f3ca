# The image of all of Holdfast's processes: each pod says which program it runs and as whom.
# `cargo xtask image` uses only the stage `base`, and adds programs that were compiled outside.

FROM debian:trixie-slim AS base
# mkfs, fsck and resize of both file systems; mount, blkid and blockdev; smartctl for the wear of disks; the authorities of
# backup stores; rsync for migrations. xfsprogs names python for one tool that is of no use here, so its dependencies are not followed.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates e2fsprogs mount rsync smartmontools util-linux libinih1 liburcu8t64 libblkid1 libuuid1 libedit2 \
    && cd /tmp && apt-get download xfsprogs && dpkg --force-depends --install xfsprogs_*.deb && rm xfsprogs_*.deb \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt /var/log/apt /var/log/dpkg.log
USER 65534:65534
CMD ["holdfast", "--help"]

FROM rust:1.100-trixie AS build
WORKDIR /holdfast
COPY . .
RUN cargo build --locked --profile image -p holdfast-ctl -p holdfast-console-kubernetes -p holdfast-csi-driver -p holdfast-operator -p holdfast-plugin

FROM base
COPY --from=build /holdfast/target/image/holdfast /holdfast/target/image/holdfast-console /holdfast/target/image/holdfast-csi /holdfast/target/image/holdfast-operator /holdfast/target/image/holdfast-plugin /usr/bin/
