//! The settings of a StorageCluster's balancer.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use kube::core::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How replicas move between disks that stay in use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct Balance {
    /// Which moves the balancer starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<BalanceMode>,
    /// Moves that run at the same time. A cluster begins with 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub moves: Option<i32>,
    /// Rate of each move, 1Mi to 1T. A cluster begins with 64Mi. Repairs and removals have no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("isQuantity(string(self)) && !quantity(string(self)).isLessThan(quantity('1Mi')) && !quantity(string(self)).isGreaterThan(quantity('1T'))").message("a rate from 1Mi to 1T, such as 64Mi"))]
    pub bytes_per_second: Option<Quantity>,
    /// How long a disk must have answered before it gets replicas that could stay where they are, 1s to 24h. A cluster
    /// begins with 10m. Needed moves wait for 30s at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]{1,6}[smh])+$') && duration(self) >= duration('1s') && duration(self) <= duration('24h')").message("a duration from 1s to 24h, such as 10m"))]
    #[schemars(with = "Option<String>", length(max = 32))]
    pub delay: Option<Duration>,
}

/// `Needed`: replicas move for growing volumes, disk classes, zones, claims that stay apart, and disks that are nearly
/// full. `Full`: also to follow their pods and to fill the disks evenly, and leaders are spread. `Off`: only repairs,
/// removals and requested moves run. A new cluster begins with `Full`, an upgraded one with `Needed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BalanceMode {
    /// None.
    Off,
    /// Those that redundancy, space or a policy needs.
    Needed,
    /// Also those that only bring speed.
    Full,
}
