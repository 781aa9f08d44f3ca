//! [`WhenFull`]: what a device does with a write for which the disks of the storage nodes have no space.

use std::str::FromStr;

use holdfast_types::id::VolumeId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhenFull {
    /// The write fails with `ENOSPC`. Every device begins with this.
    #[default]
    Fail,
    /// The write waits until there is space.
    Wait,
    /// The write fails, and so does every later one, which a file system survives like a loss of power. It is for a
    /// forced detach.
    Stop,
}

impl WhenFull {
    /// The command that sets this. An agent of a former version refuses it as malformed.
    pub fn command(self, volume: VolumeId) -> Value {
        json!({ "command": "set-when-full", "volume": volume, "when_full": self })
    }
}

/// Accepts only what a user can choose.
impl FromStr for WhenFull {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<WhenFull, &'static str> {
        match text.trim().to_ascii_lowercase().as_str() {
            "wait" => Ok(WhenFull::Wait),
            "fail" => Ok(WhenFull::Fail),
            _ => Err("wait and fail are allowed"),
        }
    }
}
