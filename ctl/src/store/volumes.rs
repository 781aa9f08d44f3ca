//! Creates, grows and deletes the volumes of a store. Their sizes are the matter of its kind.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_encryption_cipher::VolumeKey;
use holdfast_reasons::Reason;
use holdfast_service_names::PORT_LABEL;
use holdfast_service_names::s3::STORE_NAME_BYTES_MAX;
use holdfast_types::units::format_size;
use holdfast_wire_api::{calls, v1};

use super::{Store, StoreStatus, is_first_part};
use crate::args::WrappingKeys;
use crate::named::Named;
use crate::store_kinds::volume_counts;
use crate::{filling, keys, service, show, volume};

pub const OVERCOMMIT: &str = "if space is lacking, add disks or allow more with `holdfast cluster set --overcommit`";

/// The options of the command that creates a store.
pub struct Creation<'a> {
    pub from_snapshot: Option<&'a str>,
    pub from_volumes: &'a [String],
    pub port: Option<u16>,
    pub replicas: u32,
    pub first_part_replicas: u32,
    pub encrypt: bool,
    pub keys: &'a WrappingKeys,
}

/// What one volume of a new store begins with.
struct Source {
    request: v1::CreateVolumeRequest,
    size_bytes: u64,
    is_encrypted: bool,
}

impl<S: StoreStatus> Store<'_, S> {
    /// `plan` gets the sizes of the sources and the volumes that a former attempt has created, and returns all sizes.
    pub async fn create_volumes(
        &self,
        options: Creation<'_>,
        plan: impl AsyncFnOnce(&[u64], &[v1::Volume]) -> Result<Vec<u64>>,
    ) -> Result<()> {
        let all = show::volumes(self.cluster, false).await?;
        check_name(&self.name)?;
        let sources = match options.from_snapshot {
            Some(snapshot) => self.sources_in_snapshot(snapshot).await?,
            None => self.sources_in_volumes(options.from_volumes).await?,
        };
        let port = service::choose_port(&all, &self.part(0).volume_name(), options.port)?;
        let source_sizes: Vec<_> = sources.iter().map(|source| source.size_bytes).collect();
        let sizes = plan(&source_sizes, &self.own(all)).await?;
        let is_encrypted = options.encrypt || sources.iter().any(|source| source.is_encrypted);
        // Part 0 is last, so that no gateway has the store before all of it is there.
        for part in (1..sizes.len()).chain([0]) {
            let mut request = match sources.get(part) {
                Some(source) => source.request.clone(),
                None => empty_volume(is_encrypted.then_some(options.keys)).await?,
            };
            request.size_bytes = sizes[part];
            request.replicas = if part == 0 { options.first_part_replicas } else { options.replicas };
            request.labels.extend((part == 0).then(|| (PORT_LABEL.to_owned(), port.to_string())));
            if let Err(error) = self.create_part(part, request).await {
                return Err(error.context(self.describe_failed_creation(sizes.iter().sum()).await));
            }
        }
        Ok(())
    }

    /// `owner`: the object of Kubernetes that it may belong to, and how that grows.
    pub async fn volumes_to_grow(&self, owner: &str) -> Result<Vec<v1::Volume>> {
        let name = &self.name;
        let volumes = self.volumes().await?;
        let is_complete = (0..).zip(&volumes).all(|(part, volume)| volume.part() == Some(self.part(part)));
        ensure!(
            is_complete,
            "a volume of the store {name} is missing; run `holdfast {} check {name}`",
            S::KIND.command()
        );
        let is_of_claim = volumes[0].labels.keys().any(|label| label.starts_with("holdfast.dev/pv"));
        ensure!(!is_of_claim, "the store {name} belongs to {owner}");
        Ok(volumes)
    }

    /// Further volumes are like its last one. `keys`: for those of an encrypted store.
    pub async fn grow_volumes(&self, volumes: &[v1::Volume], sizes: &[u64], keys: &WrappingKeys) -> Result<()> {
        let last = volumes.last().context("it has no volume")?;
        for (part, &size_bytes) in sizes.iter().enumerate() {
            match volumes.get(part) {
                Some(volume) if volume.size_bytes == size_bytes => {}
                Some(volume) => {
                    let resized = volume::resize(self.cluster, volume.volume_id.clone(), size_bytes).await;
                    resized.with_context(|| format!("cannot grow the volume {} ({OVERCOMMIT})", volume.name))?;
                }
                None => {
                    let request = empty_volume((!last.wrapped_key.is_empty()).then_some(keys)).await?;
                    let request = v1::CreateVolumeRequest { size_bytes, replicas: last.replicas_wanted, ..request };
                    self.create_part(part, request)
                        .await
                        .with_context(|| format!("cannot add a volume ({OVERCOMMIT})"))?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether all are gone already.
    pub async fn delete_volumes(&self, volumes: Vec<v1::Volume>, force: bool) -> Result<bool> {
        self.ensure_no_snapshots(&volumes).await?;
        let mut are_gone = true;
        for volume in volumes {
            // An interrupted restore has left it attached.
            if force && filling::is_incomplete(&volume) {
                volume::fence(self.cluster, &volume.volume_id, None).await?;
            }
            are_gone &= volume::delete(self.cluster, &volume.volume_id, force).await?;
        }
        Ok(are_gone)
    }

    /// A volume with snapshots refuses its deletion, when those before it would be gone already.
    async fn ensure_no_snapshots(&self, volumes: &[v1::Volume]) -> Result<()> {
        let reads = volumes.iter().map(|volume| calls::volume(self.cluster.client(), &volume.volume_id));
        let existing_volumes = self.cluster.explained(try_join_all(reads)).await?.into_iter().flatten();
        let snapshots: BTreeSet<_> =
            existing_volumes.flat_map(|volume| volume.snapshots).map(|snapshot| snapshot.name).collect();
        ensure!(
            snapshots.is_empty(),
            "the store {name} has snapshots, which would be deleted too: {}; delete each with `holdfast snapshot delete \
             {}/{name} SNAPSHOT` ({})",
            Vec::from_iter(snapshots).join(", "),
            S::KIND.command(),
            Reason::HasSnapshots,
            name = self.name,
        );
        Ok(())
    }

    async fn sources_in_snapshot(&self, text: &str) -> Result<Vec<Source>> {
        let (origin, name) = text.split_once('@').context("--from-snapshot: STORE@SNAPSHOT is expected")?;
        let prefix = format!("{}/", S::KIND.command());
        let origin = origin.trim_prefix(&prefix);
        let named = Named::service(self.cluster, S::KIND, origin).await?;
        named.ensure_led()?;
        let mut sources = Vec::new();
        let mut groups = Vec::new();
        for volume in named.volumes {
            // Volumes that the store has got later have none.
            let Some(snapshot) = volume.snapshots.iter().find(|snapshot| snapshot.name == name) else { break };
            groups.push(snapshot.snapshot_id.split_once('@').map(|(_, group)| group.to_owned()));
            let request = v1::CreateVolumeRequest { from_snapshot: snapshot.snapshot_id.clone(), ..Default::default() };
            sources.push(Source {
                request,
                size_bytes: snapshot.size_bytes,
                is_encrypted: !volume.wrapped_key.is_empty(),
            });
        }
        groups.dedup();
        ensure!(
            volume_counts(S::KIND).contains(&sources.len()) && groups.len() == 1,
            "the store {origin} has no snapshot {name} from `holdfast snapshot create {prefix}{origin} {name}`"
        );
        Ok(sources)
    }

    async fn sources_in_volumes(&self, names: &[String]) -> Result<Vec<Source>> {
        let mut sources = Vec::new();
        for name in names {
            let volume = volume::get(self.cluster, name.trim()).await?;
            ensure!(
                volume.part().is_none_or(|part| !part.kind.has_parts()),
                "volume {name} is in use by a store: take a snapshot of that store, and give --from-snapshot"
            );
            let request = v1::CreateVolumeRequest { from_volume: volume.volume_id, ..Default::default() };
            sources.push(Source {
                request,
                size_bytes: volume.size_bytes,
                is_encrypted: !volume.wrapped_key.is_empty(),
            });
        }
        let counts = volume_counts(S::KIND);
        ensure!(
            sources.is_empty() || counts.contains(&sources.len()),
            "--from-volumes: give all {} to {} volumes of a store",
            counts.start(),
            counts.end()
        );
        Ok(sources)
    }

    async fn create_part(&self, part: usize, mut request: v1::CreateVolumeRequest) -> Result<()> {
        request.name = self.part(part).volume_name();
        request.labels.extend([self.part(part).label()]);
        volume::create(self.cluster, request).await.map(drop)
    }

    /// Advises a deletion only if the store is seen to have no part 0, without which it has never taken data.
    async fn describe_failed_creation(&self, claimed_bytes: u64) -> String {
        let name = &self.name;
        let command = S::KIND.command();
        let own = self.own(show::volumes(self.cluster, false).await.unwrap_or_default());
        if own.iter().any(is_first_part) {
            return format!(
                "a store {name} exists already: choose another name, or see it with `holdfast {command} get {name}`"
            );
        }
        let failure = format!(
            "cannot create all volumes of the store, which claim {} for each replica ({OVERCOMMIT})",
            format_size(claimed_bytes)
        );
        if own.is_empty() {
            return failure;
        }
        format!("{failure}; `holdfast {command} delete {name} --force` removes those that were created")
    }
}

pub fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name =
        (1..=STORE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('-');
    ensure!(
        is_name,
        "the name of a store must have 1 to {STORE_NAME_BYTES_MAX} lower-case letters, digits and hyphens"
    );
    Ok(())
}

async fn empty_volume(keys: Option<&WrappingKeys>) -> Result<v1::CreateVolumeRequest> {
    let mut request = v1::CreateVolumeRequest { logical_block_bytes: 4096, ..Default::default() };
    if let Some(keys) = keys {
        request.wrapped_key = keys::wrap(keys, &VolumeKey::generate()).await?.to_string();
    }
    Ok(request)
}
