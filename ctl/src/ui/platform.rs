//! [`Standalone`]: the platform of the console without Kubernetes. It has one secret, and who knows that may do everything.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use holdfast_attach_control::{AgentStatus, CallError, VolumeStatus};
use holdfast_backup_mover::BackupStore;
use holdfast_console_server::{
    Action, Connection, Counters, Denial, Inventory, Issue, Kind, Platform, Readings, Refusal, Store, Viewer, scrape,
    shell,
};
use holdfast_service_names::{Kind as ServiceKind, SHARE_POOL};
use holdfast_views::Reason;
use serde_json::json;
use tokio::sync::{OnceCell, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{backups, commands, mirrors};
use crate::args::{BackupOptions, ClusterOptions};
use crate::client;
use crate::dev::layout::ClusterFile;

const AGENT_WITHIN: Duration = Duration::from_secs(2);
/// A store that fails is tried for minutes, and the page is to report it before that.
const STORE_WITHIN: Duration = Duration::from_secs(45);

pub struct Standalone {
    cluster: ClusterOptions,
    backups: BackupOptions,
    secret: String,
    store: OnceCell<BackupStore>,
    inventory: watch::Sender<Inventory>,
}

impl Standalone {
    pub fn new(cluster: ClusterOptions, backups: BackupOptions, secret: String) -> Standalone {
        Standalone { cluster, backups, secret, store: OnceCell::new(), inventory: watch::Sender::default() }
    }

    fn check(&self, secret: &str) -> Result<(), Denial> {
        // The comparison of two such hashes takes the same time wherever they differ.
        let is_right = blake3::hash(secret.as_bytes()) == blake3::hash(self.secret.as_bytes());
        is_right.ok_or_else(|| Denial::Unknown("this is not the secret of this console".to_owned()))
    }

    async fn refresh_backups(&self) {
        let Some(location) = self.backups.store.as_ref().map(ToString::to_string) else { return };
        let list = async { backups::list(self.store.get_or_try_init(|| self.open_store()).await?, &location).await };
        let listed = timeout(STORE_WITHIN, list).await.context("it does not answer").flatten();
        let mut store = Store { location: location.clone(), ..Store::default() };
        self.inventory.send_modify(|inventory| {
            match listed {
                Ok((backups, bytes)) => {
                    store.backups = Some(backups.len() as u64);
                    store.stored_bytes = Some(bytes);
                    store.is_ready = true;
                    inventory.backups = backups;
                }
                Err(error) => {
                    let message = format!("the backup store cannot be read: {error:#}");
                    let action = "check the store and its key with: holdfast backup list".to_owned();
                    store.issue = Some(Issue { reason: Reason { message, action, ..Reason::default() }, since: None });
                    inventory.backups.clear();
                }
            }
            inventory.stores.insert(location, store);
        });
    }

    async fn refresh_mirrors(&self) {
        let cluster = self.cluster.clone();
        let store = self.backups.clone();
        let listed = spawn_blocking(move || mirrors::list(cluster, &store, STORE_WITHIN)).await;
        self.inventory.send_modify(|inventory| match listed.context("read them").flatten() {
            Ok(mirrors) => {
                inventory.mirrors = mirrors;
                inventory.failures.remove("mirrors");
            }
            Err(error) => drop(inventory.failures.insert("mirrors", (None, format!("{error:#}")))),
        });
    }

    async fn open_store(&self) -> Result<BackupStore> {
        let (location, key, options) = self.backups.access()?;
        Ok(BackupStore::open(location, &key, options).await?)
    }
}

#[async_trait]
impl Platform for Standalone {
    fn is_kubernetes(&self) -> bool {
        false
    }

    async fn connect(&self) -> Result<Connection, String> {
        let options = self.cluster.clone();
        let cluster = spawn_blocking(move || client::open(options)).await.map_err(|error| error.to_string())?;
        let cluster = cluster.map_err(|error| format!("{error:#}"))?;
        Ok(Connection {
            client: cluster.client().clone(),
            endpoints: cluster.api().to_vec(),
            nodes: cluster.known_nodes(),
        })
    }

    fn inventory(&self) -> watch::Receiver<Inventory> {
        self.inventory.subscribe()
    }

    async fn refresh_inventory(&self) {
        tokio::join!(self.refresh_backups(), self.refresh_mirrors());
    }

    async fn read_counters(&self, servers: &BTreeSet<String>) -> Readings {
        let Some(dir) = self.cluster.dir.clone() else { return Readings::default() };
        // Every server of stores is a gateway, also if it holds nothing.
        let file = ClusterFile::load(&dir).ok();
        let ports: BTreeSet<u16> =
            servers.iter().filter_map(|it| Some(it.parse::<SocketAddr>().ok()?.port())).collect();
        let pools = ServiceKind::ALL.into_iter().filter(|kind| !kind.is_mounted() && ports.contains(&kind.api_port()));
        let pages = pools
            .flat_map(|kind| file.iter().flat_map(move |file| file.servers_with_ports(kind.http_port())))
            .collect();
        let mut readings = scrape::read(pages).await;
        spawn_blocking(move || {
            read_agents(&dir, &mut readings);
            readings
        })
        .await
        .unwrap_or_default()
    }

    async fn log_in(&self, secret: &str) -> Result<String, Denial> {
        self.check(secret).map(|()| secret.to_owned())
    }

    async fn viewer(&self, session: &str, _: BTreeSet<String>) -> Result<Viewer, Denial> {
        self.check(session)?;
        Ok(Viewer::unrestricted())
    }

    async fn permits(&self, _: &Viewer, kind: Kind, _: Option<&str>) -> bool {
        kind != Kind::BackUp || self.backups.store.is_some()
    }

    async fn review(&self, _: &Viewer, action: &Action) -> Result<String, Refusal> {
        let line = |arguments: &Vec<String>| format!("holdfast {}", shell::join(arguments));
        Ok(commands::of(action, &self.cluster, &self.backups)?.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    async fn execute(
        &self,
        _: &Viewer,
        action: &Action,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Refusal> {
        let mut last_line = String::new();
        for arguments in commands::of(action, &self.cluster, &self.backups)? {
            last_line = commands::run(&arguments, progress).await?;
        }
        Ok(match action.kind() {
            Kind::BackUp | Kind::Restore | Kind::Delete => last_line,
            Kind::Replicas | Kind::Drain | Kind::ReplaceDisk => {
                "it has begun, and goes on in the background".to_owned()
            }
            _ => "it is done".to_owned(),
        })
    }
}

/// Asks the agents that `attach` and the servers of shares have started. One that has ended leaves its socket.
fn read_agents(dir: &Path, readings: &mut Readings) {
    let entries = |dir: PathBuf| dir.read_dir().into_iter().flatten().flatten();
    let of_shares = entries(dir.to_owned()).filter(|it| it.file_name().to_string_lossy().starts_with(SHARE_POOL));
    for socket in entries(dir.join("agents")).chain(of_shares).map(|entry| entry.path().join("control.sock")) {
        match holdfast_attach_control::call::<AgentStatus>(&socket, json!({ "command": "status" }), AGENT_WITHIN) {
            Ok(status) => drop(
                readings.counters.insert(socket.display().to_string(), status.volumes.iter().map(counters).collect()),
            ),
            Err(CallError::Unreachable { .. }) => {}
            Err(_) => readings.silent += 1,
        }
    }
}

fn counters(status: &VolumeStatus) -> (String, Counters) {
    let VolumeStatus { requests, read_bytes, written_bytes, latency_sum_us: latency_us, .. } = *status;
    (status.volume.to_string(), Counters { requests, read_bytes, written_bytes, latency_us })
}
