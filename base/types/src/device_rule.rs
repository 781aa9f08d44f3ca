//! [`DeviceRule`]: which empty block devices of its host a storage node may format.

use serde::{Deserialize, Serialize};

/// Selects the devices that meet all its conditions. The operator passes it to storage nodes as JSON, and they store it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct DeviceRule {
    /// A shell pattern for the path of the device, or of a link to it. Without it, only whole local disks are selected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A shell pattern for the model, in any case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotational: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
}
