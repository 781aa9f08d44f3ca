//! Command-line arguments of the operator; the chart sets all of them through environment variables.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use holdfast_crds::ClusterRef;

#[derive(Clone, Debug, Parser)]
#[command(name = "holdfast-operator", version, about = "Manages the StorageClusters and Volumes of Holdfast")]
pub struct Settings {
    /// Image of every process that it starts, unless the StorageCluster sets one
    #[arg(long, env = "HOLDFAST_IMAGE")]
    pub image: String,
    #[arg(long, env = "HOLDFAST_IMAGE_PULL_POLICY", default_value = "IfNotPresent")]
    pub image_pull_policy: String,
    /// Pull secrets for these images, in the namespace of each StorageCluster
    #[arg(long, env = "HOLDFAST_IMAGE_PULL_SECRETS", value_delimiter = ',')]
    pub image_pull_secrets: Vec<String>,
    #[arg(long, env = "HOLDFAST_PROVISIONER_IMAGE")]
    pub provisioner_image: String,
    #[arg(long, env = "HOLDFAST_ATTACHER_IMAGE")]
    pub attacher_image: String,
    #[arg(long, env = "HOLDFAST_RESIZER_IMAGE")]
    pub resizer_image: String,
    #[arg(long, env = "HOLDFAST_SNAPSHOTTER_IMAGE")]
    pub snapshotter_image: String,
    /// The StorageCluster that provides volumes for pods, as NAMESPACE/NAME; default: the oldest one
    #[arg(long, env = "HOLDFAST_CSI_CLUSTER")]
    pub csi_cluster: Option<ClusterRef>,
    #[arg(long, env = "HOLDFAST_KUBELET_DIR", default_value = "/var/lib/kubelet")]
    pub kubelet_dir: String,
    /// Namespace of the operator, for its lease and the enrollment service
    #[arg(long, env = "POD_NAMESPACE")]
    pub namespace: String,
    /// Pod of the operator: its identity as holder of the lease
    #[arg(long, env = "POD_NAME")]
    pub pod_name: String,
    /// Address on which /healthz and /metrics are served
    #[arg(long, default_value = "[::]:7722")]
    pub http: SocketAddr,
    /// Address of the enrollment service
    #[arg(long, default_value = "[::]:7723")]
    pub enroll: SocketAddr,
    /// Name of the Service through which agents reach the enrollment service
    #[arg(long, env = "HOLDFAST_OPERATOR_SERVICE", default_value = "holdfast-operator")]
    pub service: String,
    /// File with a StorageCluster that is created if it does not exist; the file may be absent
    #[arg(long, env = "HOLDFAST_DEFAULT_CLUSTER", default_value = "/etc/holdfast/cluster.yaml")]
    pub default_cluster: PathBuf,
    /// Seconds between two reconciles of a StorageCluster that did not change; for a Volume twice as long
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub resync: u64,
}

impl Settings {
    pub fn resync(&self) -> Duration {
        Duration::from_secs(self.resync)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Settings::command().debug_assert();
        assert!("a/b".parse::<ClusterRef>().is_ok());
        assert!(["", "a", "/b", "a/", "a/b/c"].into_iter().all(|text| text.parse::<ClusterRef>().is_err()));
    }

    #[test]
    fn arguments_of_released_versions_remain() {
        let today = holdfast_testkit_released::command_line(&Settings::command());
        holdfast_testkit_released::assert_kept("holdfast-operator", &today);
    }
}
