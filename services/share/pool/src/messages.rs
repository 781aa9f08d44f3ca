//! The lines of JSON between a server and the process of one of its shares. Both are the same program.

use holdfast_share_server::{Order, Status};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered with a [`Report::Status`], in order.
    Order(Order),
    /// The present state of the volume; not answered. If the mounted file system cannot grow to that size, the process ends,
    /// and the next one grows it before the mount.
    Volume { size_bytes: u64, are_disks_full: bool },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Status(Status),
    /// The check or the repair has ended, with this output of e2fsck. That of a check is empty without damage.
    Examined(String),
    /// The process ends.
    Failed {
        message: String,
        fault: Fault,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// No server can use the content of the volume.
    Unsuitable,
    /// The file system needs a repair to which a person has to agree.
    Damaged,
    Other,
}

pub(crate) fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("the messages are plain data");
    line.push(b'\n');
    line
}
