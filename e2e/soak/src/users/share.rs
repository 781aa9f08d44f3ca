//! Files on a share.

use super::files::{FileSystem, Files};
use crate::store::User;

pub const USER: User = User {
    name: "share",
    create: |world| world.home.holdfast("share create share --size 64Mi").map(|_| vec!["share".to_owned()]),
    open: |home| Files::open(home, FileSystem { volume: "share", mount_options: "--share", check: None }),
    // As for ext4, and what was deleted since the server's last trim.
    growth_mib_max: 24,
};
