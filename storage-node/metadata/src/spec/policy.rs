//! [`Policy`]: where the replicas of one volume should be.

use holdfast_types::id::NodeId;
use serde::{Deserialize, Serialize};

use super::{Name, SpecError, is_plain_text};

/// A namespace, a slash and a DNS label.
const APART_BYTES_MAX: usize = 127;
/// The names of all fields in the encoded catalogue, and a node's identifier.
const FIELD_BYTES: usize = 80;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// Only disks of this class get a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<Name>,
    /// Volumes with the same value avoid each other's nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apart: Option<String>,
    /// This node should have a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near: Option<NodeId>,
}

impl Policy {
    pub const NONE: &Policy = &Policy { class: None, apart: None, near: None };

    pub fn check(&self) -> Result<(), SpecError> {
        match &self.apart {
            Some(set) if set.len() > APART_BYTES_MAX || !is_plain_text(set) => {
                Err(SpecError::Apart { text: set.chars().take(80).collect() })
            }
            _ => Ok(()),
        }
    }

    /// An upper bound.
    pub(crate) fn encoded_bytes(&self) -> usize {
        if self == Policy::NONE {
            return 0;
        }
        let class_bytes = self.class.as_ref().map_or(0, |class| class.as_str().len());
        FIELD_BYTES + class_bytes + self.apart.as_ref().map_or(0, String::len)
    }
}
