//! [`Platform`]: what differs between a site on Kubernetes and one without.

use holdfast_backup_mirror::{Claim, Member, Names, Stored};
use holdfast_reasons::Obstacle;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::run_job_request::Work;

/// A volume that is selected, or has traces of the mirror.
pub struct Candidate {
    /// As a member.
    pub name: String,
    /// With its holder and its snapshots.
    pub volume: v1::Volume,
    pub claim: Option<Claim>,
    pub is_selected: bool,
}

/// The requests for the store lack its identifier.
#[allow(async_fn_in_trait, reason = "no caller that spawns is generic over the platform")]
pub trait Platform {
    fn unix_ms(&self) -> u64;
    fn random(&self) -> u64;

    /// A volume that is lost is a failure in the list.
    async fn candidates(&self, names: &Names) -> Result<Vec<Result<Candidate, Obstacle>>, Obstacle>;
    /// Creates the volume of a member, with the label that reserves it, or grows it.
    async fn provide(&self, member: &Member, volume: Option<&v1::Volume>) -> Result<(), Obstacle>;
    /// The pods or hosts that use the volume.
    async fn users(&self, member: &str, volume: &v1::Volume) -> Result<Vec<String>, Obstacle>;
    /// Makes all calls of the hosts that have mounted this share fail.
    async fn end_mounts(&self, share: &v1::Volume) -> Result<(), Obstacle>;
    /// Takes snapshots of one instant, after whatever flush is configured.
    async fn snapshot(&self, volumes: &[v1::Volume], name: &str) -> Result<Vec<v1::Snapshot>, Obstacle>;
    /// Whether the snapshot has to stay for now.
    fn needs_snapshot(&self, snapshot_id: &str) -> bool;
    /// Empty if the volume is not encrypted.
    async fn volume_key(&self, volume: &v1::Volume) -> Result<Vec<u8>, Obstacle>;

    async fn get_mirror(&self, request: v1::GetMirrorRequest) -> Result<v1::GetMirrorResponse, Obstacle>;
    async fn append_mirror(&self, request: v1::AppendMirrorRequest) -> Result<(), Obstacle>;
    async fn set_mirror_hints(&self, request: v1::SetMirrorHintsRequest) -> Result<(), Obstacle>;
    async fn delete_backup(&self, stored: Stored) -> Result<(), Obstacle>;
    /// Runs a job, and returns its state. `work` need not be awaited if the job is known.
    async fn run(
        &self,
        name: &str,
        work: impl Future<Output = Result<Work, Obstacle>>,
    ) -> Result<v1::RunJobResponse, Obstacle>;
    async fn knows_job(&self, name: &str) -> Result<bool, Obstacle>;
}
