//! [`Standalone`]: a cluster of `dev up` as a site of a mirror. The command moves the data itself.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Context, Result, ensure};
use holdfast_backup_cluster::mover::{self, Transfer, mirrors};
use holdfast_backup_mirror::{Member, Names, Stored};
use holdfast_backup_mover::BackupStore;
use holdfast_backup_site::{Candidate, Platform, failed};
use holdfast_encryption_cipher::VolumeKey;
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::Part;
use holdfast_wire_api::labels::{RESERVED_FOR_MIRROR, RESTORE_LABEL};
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_api::{calls, v1};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::args::WrappingKeys;
use crate::client::Cluster;
use crate::dev::bootstrap;
use crate::mirror_spec::{Spec, SpecFile};
use crate::share::mounting;
use crate::{keys, progress, service, show, volume};

/// Volumes that are copied at the same time.
const JOBS_MAX: usize = 2;

/// The store, or why it is away.
pub type OpenedStore = Result<Arc<BackupStore>, Obstacle>;

pub struct Standalone<'a> {
    cluster: &'a Cluster,
    keys: &'a WrappingKeys,
    store: OpenedStore,
    file: &'a SpecFile,
    spec: Mutex<Spec>,
    turns: Semaphore,
    /// Each new service has to see the port of the one before.
    creating: tokio::sync::Mutex<()>,
}

impl<'a> Standalone<'a> {
    pub fn new(
        cluster: &'a Cluster,
        keys: &'a WrappingKeys,
        store: OpenedStore,
        file: &'a SpecFile,
        spec: Spec,
    ) -> Standalone<'a> {
        let (turns, creating) = (Semaphore::new(JOBS_MAX), Default::default());
        Standalone { cluster, keys, store, file, spec: spec.into(), turns, creating }
    }

    pub fn spec(&self) -> Spec {
        self.spec.lock().clone()
    }

    fn directory(&self) -> &Path {
        self.cluster.home().expect("the commands of mirrors need a cluster of `dev up`").1
    }

    fn store(&self) -> Result<&Arc<BackupStore>, Obstacle> {
        self.store.as_ref().map_err(Obstacle::clone)
    }

    /// A volume that has the name already is only added to the mirror, which then finds out whether it may be used.
    async fn create(&self, member: &Member) -> Result<()> {
        let (_turn, name) = (self.creating.lock().await, &member.name);
        holdfast_storage_node_metadata::spec::Name::new(name)?;
        let mut spec = self.spec();
        let is_added = !spec.volumes.contains(name);
        if is_added {
            let mut volumes = [&spec.volumes[..], std::slice::from_ref(name)].concat();
            volumes.sort();
            spec.set_volumes(volumes);
            self.file.write(&spec)?;
            *self.spec.lock() = spec;
        }
        if calls::volume(self.cluster.client(), name).await?.is_some() {
            ensure!(is_added, "it is being created, restored or deleted; see: holdfast explain volume {name}");
            return Ok(());
        }
        let mut labels = service_labels(self.cluster, member, name, None).await?;
        labels.insert(RESTORE_LABEL.into(), RESERVED_FOR_MIRROR.into());
        let wrapped_key = match member.is_encrypted {
            true => keys::wrap(self.keys, &VolumeKey::generate()).await.map_err(key_unavailable)?.to_string(),
            false => String::new(),
        };
        let replicas = member.replicas.min(show::list_nodes(self.cluster).await?.nodes.len() as u32);
        let Member { size_bytes, logical_block_bytes, .. } = *member;
        let request = v1::CreateVolumeRequest {
            name: name.clone(),
            size_bytes,
            logical_block_bytes,
            replicas,
            labels,
            wrapped_key,
            ..Default::default()
        };
        volume::create(self.cluster, request).await.map(drop)
    }
}

impl Platform for Standalone<'_> {
    fn unix_ms(&self) -> u64 {
        holdfast_backup_cluster::unix_ms()
    }

    fn random(&self) -> u64 {
        u64::from_le_bytes(holdfast_encryption_cipher::seal::random())
    }

    async fn candidates(&self, names: &Names) -> Result<Vec<Result<Candidate, Obstacle>>, Obstacle> {
        let Spec { mut volumes, former_volumes, .. } = self.spec();
        let read = async |name: &String| calls::volume(self.cluster.client(), name).await.map_err(failed);
        let mut found = BTreeMap::new();
        for name in volumes.iter().chain(&former_volumes) {
            found.insert(name.clone(), read(name).await?);
        }
        if found.values().flatten().any(|volume| volume.part().is_some_and(|part| part.kind.has_parts())) {
            let all = show::volumes(self.cluster, false).await;
            let all = all.map_err(|error| Obstacle::new(Reason::SourceNotReady, error))?;
            let new_parts = other_parts(&volumes, &all);
            for name in new_parts.iter().chain(&other_parts(&former_volumes, &all)) {
                found.insert(name.clone(), read(name).await?);
            }
            volumes.extend(new_parts);
        }
        let mut candidates = Vec::new();
        for (name, volume) in found {
            let is_selected = volumes.contains(&name);
            let is_concerned = |volume: &v1::Volume| {
                is_selected || names.has_traces(&volume.attached_to, volume.snapshots.iter().map(|of| of.name.as_str()))
            };
            let candidate = |volume| Ok(Candidate { name: name.clone(), volume, claim: None, is_selected });
            candidates.extend(volume.filter(is_concerned).map(candidate));
        }
        Ok(candidates)
    }

    async fn provide(&self, member: &Member, volume: Option<&v1::Volume>) -> Result<(), Obstacle> {
        let provided = match volume {
            Some(volume) => volume::resize(self.cluster, volume.volume_id.clone(), member.size_bytes).await.map(drop),
            None => self.create(member).await,
        };
        let verb = if volume.is_some() { "grow" } else { "create" };
        provided.map_err(|error| {
            let reason = error.downcast_ref::<Obstacle>().map_or(Reason::StandbyUnfit, |failure| failure.reason);
            Obstacle::new(reason, format!("cannot {verb} volume {}: {error:#}", member.name))
        })
    }

    async fn users(&self, _: &str, volume: &v1::Volume) -> Result<Vec<String>, Obstacle> {
        let mut users: Vec<String> = volume.holders().into_iter().map(|attachment| attachment.holder).collect();
        // The agents of this host need no admission.
        if volume.is_share() {
            users.extend(mounting::agents_with(self.directory(), &volume.volume_id));
        }
        Ok(users)
    }

    async fn end_mounts(&self, share: &v1::Volume) -> Result<(), Obstacle> {
        let failed = |error| {
            Obstacle::new(Reason::SourceNotReady, format!("cannot end the mounts of {}: {error:#}", share.name))
        };
        mounting::revoke(self.directory(), &share.volume_id).map_err(failed)
    }

    async fn snapshot(&self, volumes: &[v1::Volume], name: &str) -> Result<Vec<v1::Snapshot>, Obstacle> {
        let ids = volumes.iter().map(|volume| volume.volume_id.clone()).collect();
        calls::create_snapshots(self.cluster.client(), ids, name).await.map_err(failed)
    }

    fn needs_snapshot(&self, _: &str) -> bool {
        false
    }

    async fn volume_key(&self, volume: &v1::Volume) -> Result<Vec<u8>, Obstacle> {
        let key = keys::unwrap(self.keys, volume).await.map_err(key_unavailable)?;
        Ok(key.map(|key| key.reveal().to_vec()).unwrap_or_default())
    }

    async fn get_mirror(&self, request: v1::GetMirrorRequest) -> Result<v1::GetMirrorResponse, Obstacle> {
        mirrors::get(self.store()?, request).await.map_err(failure)
    }

    async fn append_mirror(&self, request: v1::AppendMirrorRequest) -> Result<(), Obstacle> {
        // As a mover does when it opens the store.
        if request.last.is_empty() {
            self.store()?.check_atomic().await.map_err(|error| failure(error.into()))?;
        }
        mirrors::append(self.store()?, request).await.map_err(failure)
    }

    async fn set_mirror_hints(&self, request: v1::SetMirrorHintsRequest) -> Result<(), Obstacle> {
        mirrors::set_hints(self.store()?, request).await.map_err(failure)
    }

    async fn delete_backup(&self, Stored { line, backup }: Stored) -> Result<(), Obstacle> {
        self.store()?.delete(line, backup).await.map(drop).map_err(|error| failure(error.into()))
    }

    async fn run(
        &self,
        _: &str,
        work: impl Future<Output = Result<Work, Obstacle>>,
    ) -> Result<v1::RunJobResponse, Obstacle> {
        let (_turn, done) = (self.turns.acquire().await, Arc::<AtomicU64>::default());
        let transfer =
            Transfer { client: self.cluster.client().clone(), read_limit: None, done_bytes: Arc::clone(&done) };
        let (read_bytes, sent_bytes) = match work.await? {
            Work::Backup(job) => {
                let size_bytes = job.backup.as_ref().map_or(0, |backup| backup.size_bytes);
                let copy = progress::show("sending", &done, size_bytes, transfer.back_up(self.store()?, job));
                copy.await.map(|(_, copied)| (copied.read_bytes, copied.sent_bytes)).map_err(failure)?
            }
            Work::Converge(job) => {
                let store = (!job.backup_id.is_empty()).then(|| self.store()).transpose()?;
                let peers = self.cluster.home().and_then(|(_, dir)| bootstrap::peers(dir, "mirror"));
                let peers = peers.map_err(|error| Obstacle::new(Reason::RestoreFailed, format!("{error:#}")))?;
                let size_bytes = job.before.as_ref().map_or(0, |before| before.size_bytes);
                (
                    progress::show("fetching", &done, size_bytes, transfer.converge(store, peers, job))
                        .await
                        .map_err(failure)?,
                    0,
                )
            }
            Work::Restore(_) | Work::Check(_) => unreachable!("a mirror has no such jobs"),
        };
        Ok(v1::RunJobResponse { done: true, read_bytes, sent_bytes, ..Default::default() })
    }

    async fn knows_job(&self, _: &str) -> Result<bool, Obstacle> {
        Ok(false)
    }
}

/// A store adds volumes when it grows, and is useless without any of them.
fn other_parts(names: &[String], all: &[v1::Volume]) -> Vec<String> {
    let (named, others): (Vec<_>, Vec<_>) = all.iter().partition(|volume| names.contains(&volume.name));
    let named_parts: BTreeSet<_> = named.iter().filter_map(|volume| volume.part()).collect();
    let is_of_named_store = |part: Part<'_>| named_parts.iter().any(|named| named.is_sibling(part));
    let parts = others.iter().filter(|volume| volume.part().is_some_and(is_of_named_store));
    parts.map(|volume| volume.name.clone()).collect()
}

fn key_unavailable(error: anyhow::Error) -> Obstacle {
    Obstacle::new(Reason::KeyUnavailable, format!("{error:#}"))
}

pub fn failure(mover::Failure { reason, message }: mover::Failure) -> Obstacle {
    Obstacle { reason, message }
}

/// The labels that make a new volume with this name a service of the kind of the member. A store keeps its name, with
/// the suffix.
pub async fn service_labels(
    cluster: &Cluster,
    member: &Member,
    name: &str,
    suffix: Option<&str>,
) -> Result<HashMap<String, String>> {
    let Some(label) = &member.service else { return Ok(HashMap::new()) };
    let part =
        Part::parse(label).with_context(|| format!("this version does not know the service {label}; upgrade it"))?;
    let service = match suffix {
        _ if !part.kind.has_parts() => name.to_owned(),
        Some(suffix) => format!("{}-{suffix}", part.service),
        None => part.service.to_owned(),
    };
    service::labels_of_copy(cluster, Part { service: &service, ..part }).await
}
