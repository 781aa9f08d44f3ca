//! Files on a volume with ext4.

use super::files::{FileSystem, Files};
use crate::store::User;

pub const USER: User = User {
    name: "ext4",
    create: |world| world.home.holdfast("volume create ext4 --size 64Mi").map(|_| vec!["ext4".to_owned()]),
    open: |home| {
        Files::open(home, FileSystem { volume: "ext4", mount_options: "--fs ext4 --mount", check: Some("e2fsck -fn") })
    },
    // The journal, the tables of inodes, and a slot for each file.
    growth_mib_max: 16,
};
