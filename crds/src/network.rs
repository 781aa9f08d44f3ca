//! [`Network`]: the subnet that storage nodes replicate over.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Storage nodes that do not reach each other in the subnet use the network of pods, and report that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!(has(self.attachment) && has(self.hostNetwork) && self.hostNetwork)").message("give either hostNetwork or attachment, not both"))]
pub struct Network {
    /// The subnet in which each storage node has an address, such as `10.20.0.0/24`.
    #[schemars(length(max = 49), regex(pattern = "^[0-9a-fA-F:.]+/[0-9]{1,3}$"))]
    pub subnet: String,
    /// Whether the pods of storage nodes use the interfaces and the ports of their Kubernetes nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// A NetworkAttachmentDefinition of Multus that gives these pods a second interface: `NAME` or `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub attachment: Option<String>,
}
