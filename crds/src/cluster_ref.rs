//! [`ClusterRef`]: how an object without a namespace names its StorageCluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Namespace and name of a StorageCluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRef {
    /// Namespace of the StorageCluster.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: String,
    /// Name of the StorageCluster.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
}

/// From `NAMESPACE/NAME`.
impl std::str::FromStr for ClusterRef {
    type Err = String;

    fn from_str(text: &str) -> Result<ClusterRef, String> {
        match text.split_once('/') {
            Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() && !name.contains('/') => {
                Ok(ClusterRef { namespace: namespace.to_owned(), name: name.to_owned() })
            }
            _ => Err(format!("{text:?} is not NAMESPACE/NAME")),
        }
    }
}
