//! [`Named`]: the volumes that a name on the command line stands for.
//!
//! `NAME` is a volume, which may be a share or a keyspace, or else a store. `KIND/NAME` is only a service of that kind.

use anyhow::{Context, Result, bail};
use holdfast_reasons::Reason;
use holdfast_service_names::{Kind, Part};
use holdfast_wire_api::cluster_client::CallError;
use holdfast_wire_api::{calls, v1};

use crate::client::Cluster;
use crate::output::print_error;
use crate::store_kinds::{volume_counts, with_article};
use crate::{service, show, volume};

pub struct Named {
    /// Such as `volume data` or `S3 store files`.
    pub title: String,
    /// With their holders and snapshots, in the order of their parts. There is at least one.
    pub volumes: Vec<v1::Volume>,
    /// It is a service of a kind that has several volumes.
    pub has_parts: bool,
}

impl Named {
    pub async fn find(cluster: &Cluster, text: &str) -> Result<Named> {
        let text = text.trim();
        if let Some((word, name)) = text.split_once('/') {
            let kind = Kind::of_command(word);
            let kinds = Kind::ALL.map(Kind::command).join(", ");
            let kind =
                kind.with_context(|| format!("{text:?} must be NAME or KIND/NAME, where KIND is one of {kinds}"))?;
            return Named::service(cluster, kind, name).await;
        }
        let named = Named::of_any_kind(cluster, text).await?;
        named.warn_of_stores_with_same_name(cluster, text).await;
        Ok(named)
    }

    pub async fn service(cluster: &Cluster, kind: Kind, name: &str) -> Result<Named> {
        let found = if kind.has_parts() {
            Named::parts(cluster, kind, name).await?
        } else {
            let volume = cluster.explained(calls::volume(cluster.client(), name)).await?;
            volume.filter(|volume| volume.part().is_some_and(|part| part.kind == kind)).map(Named::single)
        };
        found.with_context(|| {
            format!("there is no {} {name}; `holdfast {} list` shows those that exist", kind.noun(), kind.command())
        })
    }

    pub fn volume_ids(&self) -> Vec<String> {
        self.volumes.iter().map(|volume| volume.volume_id.clone()).collect()
    }

    /// Only the leader of a volume knows its snapshots.
    pub fn ensure_led(&self) -> Result<()> {
        if let Some(volume) = self.volumes.iter().find(|volume| volume.leader_node_id.is_empty()) {
            bail!("volume {0} has no leader; `holdfast explain volume {0}` says what to do", volume.name);
        }
        Ok(())
    }

    /// For commands that make a copy, which is of no use without the other parts.
    pub fn warn_of_single_part(&self) {
        if let Some(part) = self.volumes[0].part().filter(|part| part.kind.has_parts() && !self.has_parts) {
            print_error(&format!(
                "warning: {} is only a part of {}; for all parts, name {}/{}",
                self.title,
                with_article(part.kind),
                part.kind.command(),
                part.service
            ));
        }
    }

    /// Takes a snapshot of each volume at one instant, or returns those with this name.
    pub async fn take_snapshots(&self, cluster: &Cluster, name: &str) -> Result<Vec<v1::Snapshot>> {
        let snapshots = cluster.explained(calls::create_snapshots(cluster.client(), self.volume_ids(), name)).await?;
        self.confirm_snapshots(cluster, &snapshots).await?;
        Ok(snapshots)
    }

    /// Deletes new snapshots again if a volume was added since the search, because the others could name data in that.
    pub async fn confirm_snapshots(&self, cluster: &Cluster, snapshots: &[v1::Snapshot]) -> Result<()> {
        let Some(first) = self.volumes[0].part().filter(|_| self.has_parts) else { return Ok(()) };
        let mut former = self.volumes.iter().flat_map(|volume| &volume.snapshots);
        let is_repetition = former.any(|old| snapshots.iter().any(|new| new.snapshot_id == old.snapshot_id));
        if is_repetition || siblings(cluster, first).await?.len() <= self.volumes.len() {
            return Ok(());
        }
        for snapshot in snapshots {
            calls::delete_snapshot(cluster.client(), &snapshot.volume_id, &snapshot.snapshot_id).await?;
        }
        bail!("{} has got another volume meanwhile; try again", self.title)
    }

    /// Only its server knows of a missing last volume.
    pub async fn lacks_volume(&self, cluster: &Cluster) -> bool {
        let Some(first) = self.volumes[0].part().filter(|_| self.has_parts) else { return false };
        let has_too_few = self.volumes.len() < *volume_counts(first.kind).start();
        let has_gap = self.volumes.iter().filter_map(v1::Volume::part).zip(0..).any(|(part, due)| part.number != due);
        let problems = service::problems::of(cluster, &self.volumes).await;
        has_gap || has_too_few || problems.iter().any(|problem| problem.code == Reason::VolumeLost.code())
    }

    async fn of_any_kind(cluster: &Cluster, name: &str) -> Result<Named> {
        let error = match volume::get(cluster, name).await {
            Err(error) if error.downcast_ref().and_then(CallError::reason) == Some(Reason::UnknownVolume) => error,
            volume => return volume.map(Named::single),
        };
        for kind in Kind::ALL.into_iter().filter(|kind| kind.has_parts()) {
            if let Some(named) = Named::parts(cluster, kind, name).await? {
                return Ok(named);
            }
        }
        Err(error)
    }

    /// It asks only for the usual name of their part 0, because a list of all volumes would slow every command.
    async fn warn_of_stores_with_same_name(&self, cluster: &Cluster, name: &str) {
        for kind in Kind::ALL.into_iter().filter(|kind| kind.has_parts()) {
            let first = Part { kind, service: name, number: 0 };
            if self.volumes[0].part() != Some(first)
                && let Ok(Some(volume)) = calls::volume(cluster.client(), &first.volume_name()).await
                && volume.part() == Some(first)
            {
                print_error(&format!(
                    "warning: this concerns the {}; for the {} of that name, write {}/{name}",
                    self.title,
                    kind.noun(),
                    kind.command()
                ));
            }
        }
    }

    fn single(volume: v1::Volume) -> Named {
        Named { title: format!("volume {}", volume.name), volumes: vec![volume], has_parts: false }
    }

    async fn parts(cluster: &Cluster, kind: Kind, service: &str) -> Result<Option<Named>> {
        let listed = siblings(cluster, Part { kind, service, number: 0 }).await?;
        if listed.is_empty() {
            return Ok(None);
        }
        let volumes =
            futures::future::try_join_all(listed.iter().map(|it| volume::get(cluster, &it.volume_id))).await?;
        Ok(Some(Named { title: format!("{} {service}", kind.noun()), volumes, has_parts: true }))
    }
}

/// All volumes of the service of this part, in their order, without holders and snapshots.
pub async fn siblings(cluster: &Cluster, part: Part<'_>) -> Result<Vec<v1::Volume>> {
    Ok(siblings_among(show::volumes(cluster, false).await?, part))
}

pub fn siblings_among(mut volumes: Vec<v1::Volume>, part: Part<'_>) -> Vec<v1::Volume> {
    volumes.retain(|volume| volume.part().is_some_and(|other| part.is_sibling(other)));
    volumes.sort_by_key(|volume| volume.part().map(|part| part.number));
    volumes
}
