//! [`Platform`]: what differs with and without Kubernetes.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use holdfast_views::outage::KnownNode;
use holdfast_wire_api::cluster_client::Client;
use tokio::sync::watch;

use crate::action::{Action, Kind, Refusal};
use crate::inventory::{Claim, Inventory};
use crate::load::Readings;
use crate::state::Event;
use crate::viewer::{Denial, Viewer};

/// The console limits the time of every call but [`Platform::execute`].
#[async_trait]
pub trait Platform: Send + Sync + 'static {
    fn is_kubernetes(&self) -> bool;

    /// Called again every minute, because certificates are replaced.
    async fn connect(&self) -> Result<Connection, String>;

    fn inventory(&self) -> watch::Receiver<Inventory>;

    /// Reads what of the inventory the platform cannot watch. Called often while somebody has a page open.
    async fn refresh_inventory(&self) {}

    /// Reads the counters of the agents and of these servers of services, which are named by the addresses of their APIs.
    async fn read_counters(&self, servers: &BTreeSet<String>) -> Readings;

    /// Returns the value of the cookie for a token or a secret.
    async fn log_in(&self, token: &str) -> Result<String, Denial>;

    fn log_out(&self, _session: &str) {}

    /// `namespaces`: those about which the scopes have to say something.
    async fn viewer(&self, session: &str, namespaces: BTreeSet<String>) -> Result<Viewer, Denial>;

    /// Whether to offer such an action. The answer may be some seconds old.
    async fn permits(&self, viewer: &Viewer, kind: Kind, namespace: Option<&str>) -> bool;

    /// What this viewer may know of a claim.
    async fn notes(&self, _viewer: &Viewer, _claim: &Claim) -> Notes {
        Notes::default()
    }

    /// Checks the action and the viewer's right to it, and changes nothing. Returns the command that does the same.
    async fn review(&self, viewer: &Viewer, action: &Action) -> Result<String, Refusal>;

    /// Carries the action out with the viewer's rights, and returns the result as a sentence. `progress` gets a text now and
    /// then.
    async fn execute(
        &self,
        viewer: &Viewer,
        action: &Action,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Refusal>;
}

/// The way to the storage cluster.
pub struct Connection {
    pub client: Client,
    /// The addresses with which the client was created.
    pub endpoints: Vec<String>,
    /// The nodes that are known without an answer of the cluster.
    pub nodes: Vec<KnownNode>,
}

#[derive(Debug, Default)]
pub struct Notes {
    pub events: Vec<Event>,
    /// The name of the VolumeSnapshot of each snapshot, by its name in the storage cluster.
    pub snapshot_names: BTreeMap<String, String>,
}
