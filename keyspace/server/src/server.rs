//! [`Server`]: what the tasks of this process have in common.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use holdfast_attach_handle::Volumes;
use holdfast_attach_peers::IdentityPaths;
use holdfast_daemon_standby::{Assignment, Standby};
use holdfast_encryption_keyring::KeySources;
use holdfast_types::id::VolumeId;
use holdfast_types::reason::Reason;
use holdfast_types::service::KEYSPACE_POOL;
use holdfast_wire_api::cluster_client::tls_from_files;
use holdfast_wire_api::v1;
use holdfast_wire_transport::TlsConfigs;
use tokio::sync::watch;

use crate::keyspace::Keyspace;

#[derive(Clone, Debug)]
pub struct Config {
    /// Where its API listens, and where others reach it. The keyspaces have other ports of this address.
    pub listen: SocketAddr,
    pub http: Option<SocketAddr>,
    /// Control APIs of some storage nodes.
    pub api: Vec<String>,
    /// Has the certificate of the pool, under the names of [`IdentityPaths::of_agent`].
    pub pki: PathBuf,
    pub keys: KeySources,
}

pub(crate) struct Server {
    pub config: Config,
    pub standby: Arc<Standby>,
    pub volumes: Volumes,
    pub is_stopping: watch::Sender<bool>,
    routes: Mutex<BTreeMap<VolumeId, Arc<Route>>>,
}

/// The way to a keyspace.
pub(crate) struct Route {
    pub id: VolumeId,
    pub assignment: Assignment,
    /// There while this server holds it and has opened it.
    pub open: watch::Sender<Option<Arc<Keyspace>>>,
}

impl Config {
    pub(crate) fn identity(&self) -> IdentityPaths {
        IdentityPaths::of_agent(&self.pki, KEYSPACE_POOL)
    }

    /// Reads the files again, since they are renewed.
    pub(crate) fn tls(&self) -> Result<TlsConfigs, String> {
        let IdentityPaths { certificate, key, roots } = self.identity();
        tls_from_files(&certificate, &key, &roots).map_err(|error| error.to_string())
    }
}

impl Server {
    pub fn new(config: Config, standby: Arc<Standby>, volumes: Volumes) -> Server {
        Server { config, standby, volumes, is_stopping: watch::Sender::new(false), routes: Mutex::default() }
    }

    pub fn routes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Arc<Route>>> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// That moves the keyspace to another server, unless all have failed.
    pub fn report_failure(&self, route: &Route, cause: &str) {
        let name = route.volume().map(|volume| volume.name);
        tracing::error!(keyspace = name, cause, "cannot serve a keyspace; trying again");
        let message = format!("its server at {} has failed: {cause:.500}", self.config.listen);
        let failure = v1::Reason { code: Reason::ServerFailed.code().into(), message, ..v1::Reason::default() };
        self.standby.set_failure(route.id, Some(failure));
    }

    /// Takes no more connections, lets the calls end that are under way, and hands the keyspaces over.
    pub async fn stop(&self, within: Duration) {
        self.is_stopping.send_replace(true);
        let keyspaces: Vec<_> = self.routes().values().filter_map(|route| route.open.send_replace(None)).collect();
        join_all(keyspaces.iter().map(|keyspace| keyspace.drain(within))).await;
        self.standby.leave().await;
    }
}

impl Route {
    pub fn new(id: VolumeId, assignment: Assignment) -> Route {
        Route { id, assignment, open: watch::Sender::new(None) }
    }

    pub fn volume(&self) -> Option<v1::PoolVolume> {
        self.assignment.borrow().clone()
    }

    pub async fn wait_until(&self, condition: impl Fn(Option<&v1::PoolVolume>) -> bool) {
        let _ = self.assignment.clone().wait_for(|volume| condition(volume.as_ref())).await;
    }

    /// Waits until the volume has another holder, or is gone.
    pub async fn wait_for_end_of(&self, epoch: u64) {
        self.wait_until(|volume| volume.is_none_or(|volume| volume.epoch != epoch)).await;
    }

    /// Waits until this server has the keyspace open.
    pub async fn keyspace(&self) -> Arc<Keyspace> {
        let open = self.open.subscribe().wait_for(Option::is_some).await.ok().and_then(|open| open.clone());
        open.expect("the route has the sender")
    }
}
