//! The lines of JSON between a server and the process of one of its shares. Both are the same program.

use holdfast_share_server::{Order, Status};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered with a [`Report::Status`], in order.
    Order(Order),
    /// Not answered. If the mounted file system cannot grow, the process ends, and the next one grows it before the mount.
    Grow { size_bytes: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Status(Status),
    /// The process ends.
    Failed {
        message: String,
        /// No server can use the content of the volume.
        is_unsuitable: bool,
    },
}

pub(crate) fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("the messages are plain data");
    line.push(b'\n');
    line
}
