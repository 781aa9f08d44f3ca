//! [`ClusterSite`]: the operations of a site, as calls of its storage cluster and its platform.

use std::collections::BTreeMap;

use holdfast_backup_mirror::{
    Claim, Download, Hint, Member, Names, PointId, Record, Site, Snapshot, State, Stored, Upload, Volume,
};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_service_names::SERVICE_LABEL;
use holdfast_service_names::hold::Hold;
use holdfast_types::units::format_size;
use holdfast_wire_api::cluster_client::{CallError, Client};
use holdfast_wire_api::labels::{RESERVED_FOR_MIRROR, RESTORE_LABEL};
use holdfast_wire_api::v1::run_job_request::Work;
use holdfast_wire_api::{calls, v1};
use parking_lot::{Mutex, MutexGuard};

use crate::platform::{Candidate, Platform};

pub struct ClusterSite<P> {
    pub platform: P,
    client: Client,
    cluster_id: String,
    mirror: String,
    names: Names,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// As last observed, by their identifiers.
    volumes: BTreeMap<String, v1::Volume>,
    record_number: u64,
    /// Of the jobs that have ended, by their names: the bytes that were sent to the store, and those that were fetched.
    moved_bytes: BTreeMap<String, (u64, u64)>,
}

impl<P: Platform> ClusterSite<P> {
    /// `record_number`: of a record that was read before, or zero.
    pub fn new(platform: P, client: Client, cluster_id: String, mirror: String, record_number: u64) -> ClusterSite<P> {
        let seen = Mutex::new(Seen { record_number, ..Seen::default() });
        ClusterSite { platform, client, cluster_id, names: Names::new(&mirror), mirror, seen }
    }

    pub fn record_number(&self) -> u64 {
        self.seen().record_number
    }

    /// The bytes that the jobs which have ended have sent to the store, and those that they have fetched.
    pub fn moved_bytes(&self) -> (u64, u64) {
        self.seen().moved_bytes.values().fold((0, 0), |(sent, fetched), job| (sent + job.0, fetched + job.1))
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    fn observed(&self, volume: &Volume) -> v1::Volume {
        self.seen().volumes.get(&volume.id).cloned().expect("a site acts only on volumes that it has observed")
    }

    /// With a claim, its namespace may restore a backup. Those of points have none, and this one has another name, so that a
    /// restore of a whole namespace takes neither for the last backup of the member.
    fn diverged_claim(&self, member: &Member) -> Option<v1::BackupClaim> {
        let Claim { storage_class, access_modes, volume_mode, .. } = member.claim.clone()?;
        let (cluster_id, namespace) = (self.cluster_id.clone(), self.mirror.split_once('/')?.0.to_owned());
        let name = format!("{}-diverged", member.name);
        Some(v1::BackupClaim {
            cluster_id,
            namespace,
            name,
            storage_class,
            access_modes,
            volume_mode,
            ..Default::default()
        })
    }

    /// `None`: the volume is being created, restored or deleted.
    async fn observe(&self, candidate: Candidate) -> Result<Option<Volume>, Obstacle> {
        let volume = &candidate.volume;
        let label = volume.labels.get(RESTORE_LABEL);
        if volume.state() != v1::VolumeState::Ready || label.is_some_and(|label| label != RESERVED_FOR_MIRROR) {
            return Ok(None);
        }
        if volume.leader_node_id.is_empty() {
            let message = format!("the volume {} of {} has no quorum", volume.name, candidate.name);
            return Err(Obstacle::new(Reason::SourceNotReady, message));
        }
        if label.is_some() && volume.is_held_by_mirror() {
            self.end_reservation(&volume.volume_id).await?;
        }
        // Its mounts would wait for a server, and repeat their calls after the hand-back.
        if volume.is_share() && volume.hold() == Some(Hold::Fenced) {
            self.platform.end_mounts(volume).await?;
        }
        self.seen().volumes.insert(volume.volume_id.clone(), volume.clone());
        Ok(Some(describe(candidate)))
    }

    async fn end_reservation(&self, volume_id: &str) -> Result<(), Obstacle> {
        let request = v1::UpdateVolumeRequest {
            volume: volume_id.into(),
            remove_label: RESTORE_LABEL.into(),
            ..Default::default()
        };
        calls::update(&self.client, &request).await.map_err(failed)
    }

    async fn run(
        &self,
        name: &str,
        volume: &Volume,
        work: impl Future<Output = Result<Work, Obstacle>>,
    ) -> Result<v1::RunJobResponse, Obstacle> {
        let member = &volume.member;
        let about = |Obstacle { reason, message }| Obstacle::new(reason, format!("{}: {message}", member.name));
        let state = self.platform.run(name, work).await.map_err(about)?;
        if !state.done {
            let (done, size) = (format_size(state.done_bytes), format_size(member.size_bytes));
            return Err(Obstacle::new(
                Reason::Copying,
                format!("{} is being copied, at {done} of {size}", member.name),
            ));
        }
        Ok(state)
    }
}

impl<P: Platform> Site for ClusterSite<P> {
    fn id(&self) -> &str {
        &self.cluster_id
    }

    fn names(&self) -> &Names {
        &self.names
    }

    fn unix_ms(&self) -> u64 {
        self.platform.unix_ms()
    }

    fn random(&self) -> u64 {
        self.platform.random()
    }

    async fn volumes(&self) -> Result<Vec<Result<Volume, Obstacle>>, Obstacle> {
        let mut volumes = Vec::new();
        for candidate in self.platform.candidates(&self.names).await? {
            volumes.extend(async { self.observe(candidate?).await }.await.transpose());
        }
        Ok(volumes)
    }

    async fn provide(&self, member: &Member, volume: Option<&Volume>) -> Result<(), Obstacle> {
        self.platform.provide(member, volume.map(|volume| self.observed(volume)).as_ref()).await
    }

    async fn users(&self, volume: &Volume) -> Result<Vec<String>, Obstacle> {
        self.platform.users(&volume.member.name, &self.client.with_hosts(self.observed(volume)).await).await
    }

    async fn hold(&self, volume: &Volume, holder: &str) -> Result<u64, Obstacle> {
        let (volume_id, holder) = (volume.id.clone(), holder.to_owned());
        let request = v1::AttachVolumeRequest { volume_id, holder, take_over: true, ..Default::default() };
        Ok(self.client.attach_volume(&request).await.map_err(failed)?.epoch)
    }

    async fn release(&self, volume: &Volume, epoch: Option<u64>) -> Result<(), Obstacle> {
        if volume.is_reserved {
            self.end_reservation(&volume.id).await?;
        }
        let Some(epoch) = epoch else { return Ok(()) };
        self.client.detach_volume(&volume.id, epoch).await.map_err(failed)
    }

    async fn snapshot(&self, volumes: &[&Volume], name: &str) -> Result<Vec<Snapshot>, Obstacle> {
        let volumes: Vec<v1::Volume> = volumes.iter().map(|volume| self.observed(volume)).collect();
        Ok(self.platform.snapshot(&volumes, name).await?.iter().map(snapshot).collect())
    }

    async fn delete_snapshot(&self, volume: &Volume, snapshot: &Snapshot) -> Result<(), Obstacle> {
        if self.platform.needs_snapshot(&snapshot.id) {
            return Ok(());
        }
        calls::delete_snapshot(&self.client, &volume.id, &snapshot.id).await.map_err(failed)
    }

    async fn changed_bytes(&self, volume: &Volume, base: Option<&Snapshot>, to: &Snapshot) -> Result<u64, Obstacle> {
        let base = base.map(|base| base.id.clone()).unwrap_or_default();
        let (ranges, _) = calls::changed_ranges(&self.client, &volume.id, base, to.id.clone()).await.map_err(failed)?;
        Ok(ranges.iter().map(|range| range.length).sum())
    }

    async fn last_record(&self) -> Result<Option<Record>, Obstacle> {
        let (mirror, known_number) = (self.mirror.clone(), self.record_number());
        let json =
            self.platform.get_mirror(v1::GetMirrorRequest { mirror, known_number, ..Default::default() }).await?.record;
        let record: Option<Record> =
            (!json.is_empty()).then(|| serde_json::from_slice(&json)).transpose().map_err(garbled)?;
        self.seen().record_number = record.as_ref().map_or(0, |record| record.number);
        Ok(record)
    }

    async fn append(&self, last: Option<&Record>, state: State) -> Result<(), Obstacle> {
        let last = last.map(serde_json::to_vec).transpose().map_err(garbled)?.unwrap_or_default();
        let (mirror, state) = (self.mirror.clone(), serde_json::to_vec(&state).map_err(garbled)?);
        self.platform.append_mirror(v1::AppendMirrorRequest { mirror, last, state, ..Default::default() }).await
    }

    async fn hints(&self) -> Result<Vec<Hint>, Obstacle> {
        let request = v1::GetMirrorRequest { mirror: self.mirror.clone(), hints: true, ..Default::default() };
        let hint = |v1::MirrorHint { site, point }| Some(Hint { site, point: point.parse().ok()? });
        Ok(self.platform.get_mirror(request).await?.hints.into_iter().filter_map(hint).collect())
    }

    async fn set_hints(&self, points: &[PointId]) -> Result<(), Obstacle> {
        let (mirror, site) = (self.mirror.clone(), self.cluster_id.clone());
        let points = points.iter().map(PointId::to_string).collect();
        self.platform.set_mirror_hints(v1::SetMirrorHintsRequest { mirror, site, points, ..Default::default() }).await
    }

    async fn delete_backup(&self, stored: Stored) -> Result<(), Obstacle> {
        self.platform.delete_backup(stored).await
    }

    async fn upload(&self, job: Upload<'_>) -> Result<(), Obstacle> {
        let (volume, member) = (self.observed(job.volume), &job.volume.member);
        let work = async {
            let backup = v1::Backup {
                line: job.to.line.to_string(),
                backup_id: job.to.backup.to_string(),
                volume_id: volume.volume_id.clone(),
                volume_name: volume.name.clone(),
                snapshot_id: job.snapshot.id.clone(),
                snapshot_unix_ms: job.snapshot.unix_ms,
                size_bytes: job.snapshot.size_bytes,
                logical_block_bytes: member.logical_block_bytes,
                replicas: member.replicas,
                labels: volume.labels.clone(),
                encrypted: member.is_encrypted,
                claim: self.diverged_claim(member).filter(|_| job.is_kept),
            };
            Ok(Work::Backup(v1::BackupJob {
                backup: Some(backup),
                replicas: calls::replicas(&self.client, &volume).await.map_err(failed)?,
                base_snapshot_ids: Vec::new(),
                volume_key: self.platform.volume_key(&volume).await?,
                mirror: Some(v1::MirrorParent {
                    backup_id: job.parent.map(|parent| parent.to_string()).unwrap_or_default(),
                    snapshot_id: job.base.map(|base| base.id.clone()).unwrap_or_default(),
                }),
            }))
        };
        let name = format!("backup/{}", job.to.backup);
        let sent_bytes = self.run(&name, job.volume, work).await?.sent_bytes;
        self.seen().moved_bytes.entry(name).or_insert((sent_bytes, 0));
        Ok(())
    }

    async fn download(&self, job: Download<'_>) -> Result<(), Obstacle> {
        let volume = self.observed(job.volume);
        let message = |of: &Snapshot| v1::Snapshot {
            snapshot_id: of.id.clone(),
            size_bytes: of.size_bytes,
            ..Default::default()
        };
        let work = async {
            let target = v1::VolumeGrant {
                volume_id: volume.volume_id.clone(),
                epoch: job.epoch,
                replicas: calls::replicas(&self.client, &volume).await.map_err(failed)?,
                volume_key: self.platform.volume_key(&volume).await?,
            };
            Ok(Work::Converge(v1::ConvergeJob {
                target: Some(target),
                logical_block_bytes: volume.logical_block_bytes,
                before: Some(message(job.before)),
                base: job.base.map(message),
                base_backup_id: job.base_backup.map(|backup| backup.to_string()).unwrap_or_default(),
                line: job.from.map(|from| from.line.to_string()).unwrap_or_default(),
                backup_id: job.from.map(|from| from.backup.to_string()).unwrap_or_default(),
                discard_only: job.is_clearing,
            }))
        };
        let name = download_name(job.volume, job.epoch);
        let fetched_bytes = self.run(&name, job.volume, work).await?.read_bytes;
        self.seen().moved_bytes.entry(name).or_insert((0, fetched_bytes));
        Ok(())
    }

    async fn is_downloading(&self, volume: &Volume) -> Result<bool, Obstacle> {
        self.platform.knows_job(&download_name(volume, volume.epoch)).await
    }
}

/// A call of the storage cluster has failed.
pub fn failed(error: CallError) -> Obstacle {
    Obstacle::new(Reason::SourceNotReady, error)
}

fn garbled(error: serde_json::Error) -> Obstacle {
    Obstacle::new(Reason::MoverNotReady, format!("the mover has another format of the journal: {error}"))
}

fn download_name(volume: &Volume, epoch: u64) -> String {
    format!("converge/{}/{epoch}", volume.id)
}

fn describe(Candidate { name, volume, claim, is_selected }: Candidate) -> Volume {
    let member = Member {
        name,
        volume_id: volume.volume_id.clone(),
        since_unix_ms: 0,
        size_bytes: volume.size_bytes,
        logical_block_bytes: volume.logical_block_bytes,
        replicas: volume.replicas_wanted,
        is_encrypted: !volume.wrapped_key.is_empty(),
        service: volume.labels.get(SERVICE_LABEL).cloned(),
        claim,
    };
    Volume {
        member,
        is_selected,
        is_reserved: volume.labels.contains_key(RESTORE_LABEL) && !volume.is_held_by_mirror(),
        is_new: volume.epoch == 0 && volume.origin_snapshot_id.is_empty(),
        epoch: volume.epoch,
        snapshots: volume.snapshots.iter().map(snapshot).collect(),
        id: volume.volume_id,
        holder: volume.attached_to,
    }
}

fn snapshot(snapshot: &v1::Snapshot) -> Snapshot {
    let v1::Snapshot { snapshot_id, name, size_bytes, created_unix_ms, .. } = snapshot.clone();
    Snapshot { id: snapshot_id, name, size_bytes, unix_ms: created_unix_ms }
}
