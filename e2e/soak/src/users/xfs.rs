//! Files on a volume with xfs.

use super::files::{FileSystem, Files};
use crate::store::User;

pub const USER: User = User {
    name: "xfs",
    create: |world| world.home.holdfast("volume create xfs --size 320Mi --block 4096").map(|_| vec!["xfs".to_owned()]),
    open: |home| {
        Files::open(home, FileSystem { volume: "xfs", mount_options: "--fs xfs --mount", check: Some("xfs_repair -n") })
    },
    // The log of 64 MiB, and a slot for each file.
    growth_mib_max: 72,
};
