//! [`Lanes`]: runs lanes one at a time on one installation, with the programs of the tests. After a failure the next lane
//! gets a new cluster, so that it does not fail for what the other has left.

use anyhow::Result;

use crate::run;
use crate::tasks::cluster::{Cluster, Options};
use crate::tasks::e2e::{self, Images};
use crate::tasks::image::Build;
use crate::workspace::Workspace;

/// These need more workers, or larger disks.
pub const WITH_OWN_CLUSTER: [&str; 3] = [e2e::SCALE, e2e::GROWTH, e2e::CONFORMANCE];
/// The lane to which the test of the uninstallation counts.
pub const UNINSTALLING_LANE: &str = "smoke";

pub struct Lanes<'a> {
    workspace: &'a Workspace,
    options: &'a Options,
    installation: Option<Installation<'a>>,
}

struct Installation<'a> {
    cluster: Cluster<'a>,
    images: Images,
}

impl<'a> Lanes<'a> {
    pub fn new(workspace: &'a Workspace, options: &'a Options) -> Lanes<'a> {
        Lanes { workspace, options, installation: None }
    }

    pub fn has_cluster(&self) -> bool {
        self.installation.is_some()
    }

    pub fn run(&mut self, lane: &str) -> Result<()> {
        let has_own_cluster = WITH_OWN_CLUSTER.contains(&lane);
        assert!(!(has_own_cluster && self.has_cluster()), "the shared cluster is finished first");
        let installation = match self.installation.take() {
            Some(installation) => installation,
            None => {
                let cluster =
                    Cluster::find(self.workspace, self.options)?.with_workers_min(e2e::workers_needed(&[lane]));
                if let Some(obstacle) = cluster.obstacle() {
                    return run::skip(&format!("the lane {lane}"), &obstacle);
                }
                cluster.down()?;
                let images = e2e::start(self.workspace, &cluster, Build::Tested, None)?;
                Installation { cluster, images }
            }
        };
        let further: &[&str] = if has_own_cluster { &[] } else { &["--keep"] };
        let outcome = e2e::run_lanes(self.workspace, &installation.cluster, &installation.images, &[lane], further);
        if outcome.is_err() || has_own_cluster {
            return outcome.and(installation.cluster.down());
        }
        self.installation = Some(installation);
        Ok(())
    }

    /// Tests the uninstallation, and deletes the cluster, if there is one.
    pub fn finish(&mut self) -> Result<()> {
        let Some(Installation { cluster, images }) = self.installation.take() else { return Ok(()) };
        let outcome = e2e::run_lanes(self.workspace, &cluster, &images, &[UNINSTALLING_LANE], &["--case", "uninstall"]);
        outcome.and(cluster.down())
    }
}
