//! Between the messages of the service and the types of the store.

use std::str::FromStr;

use holdfast_backup_format::{Claim, FormatError, Summary};
use holdfast_backup_mover::Error;
use holdfast_backup_repository::BackupId;
use holdfast_reasons::Reason;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_api::v1;
use tonic::{Code, Status};

/// Why a request or an attempt of a job failed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub reason: Reason,
    pub message: String,
}

impl Failure {
    pub fn new(reason: Reason, error: impl Into<anyhow::Error>) -> Failure {
        Failure { reason, message: format!("{:#}", error.into()) }
    }

    pub fn invalid(message: impl ToString) -> Failure {
        Failure { reason: Reason::InvalidArgument, message: message.to_string() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let reason = match &error {
            Error::Location { .. }
            | Error::MirrorWithSingleWriter
            | Error::Damaged { cause: FormatError::Newer { .. }, .. } => Reason::InvalidStore,
            Error::Store { .. }
            | Error::Full { .. }
            | Error::NotLocked { .. }
            | Error::Protocol(_)
            | Error::Journal(_) => Reason::StoreFailing,
            Error::Denied { .. } | Error::ReadOnly { .. } => Reason::StoreDenied,
            Error::NoStore { .. } | Error::FormatMissing { .. } | Error::OtherStore { .. } | Error::Unmounted => {
                Reason::OtherStore
            }
            Error::WrongKey { .. } | Error::KeyInUse { .. } | Error::UnknownKey { .. } => Reason::WrongKey,
            Error::NotAtomic { .. } | Error::NoAtomicCreation { .. } => Reason::NotAtomic,
            Error::UnknownBackup { .. } | Error::Unfinished { .. } | Error::Cancelled { .. } => Reason::BackupGone,
            Error::Damaged { .. }
            | Error::Missing { .. }
            | Error::Differs { .. }
            | Error::Unreadable { .. }
            | Error::Archived { .. } => Reason::BackupDamaged,
            Error::Snapshot(_) => Reason::SnapshotUnreadable,
            Error::SnapshotDamaged(_) => Reason::SourceDamaged,
            Error::Target(_) => Reason::RestoreFailed,
        };
        Failure::new(reason, error)
    }
}

impl From<Failure> for Status {
    fn from(Failure { reason, message }: Failure) -> Status {
        let code = match reason {
            Reason::InvalidArgument => Code::InvalidArgument,
            Reason::BackupGone => Code::NotFound,
            Reason::StoreFailing => Code::Unavailable,
            _ => Code::FailedPrecondition,
        };
        refuse(code, reason, &message)
    }
}

impl From<Failure> for v1::Reason {
    fn from(Failure { reason, message }: Failure) -> v1::Reason {
        v1::Reason { code: reason.code().into(), message, ..v1::Reason::default() }
    }
}

pub fn parse<T: FromStr<Err: ToString>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(Failure::invalid)
}

pub fn message(line: VolumeId, id: BackupId, summary: Summary) -> v1::Backup {
    let claim = |claim: Claim| v1::BackupClaim {
        cluster_id: claim.cluster_id,
        namespace: claim.namespace,
        name: claim.name,
        storage_class: claim.storage_class,
        access_modes: claim.access_modes,
        volume_mode: claim.volume_mode,
        labels: claim.labels.into_iter().collect(),
        schedule: claim.schedule,
        group: claim.group,
        group_size: claim.group_size,
    };
    v1::Backup {
        line: line.to_string(),
        backup_id: id.to_string(),
        volume_id: summary.volume_id.to_string(),
        volume_name: summary.volume_name,
        snapshot_id: summary.snapshot_id,
        snapshot_unix_ms: summary.snapshot_unix_ms,
        size_bytes: summary.size_bytes,
        logical_block_bytes: summary.logical_block_bytes,
        replicas: summary.replicas,
        labels: summary.labels.into_iter().collect(),
        encrypted: summary.encrypted,
        claim: summary.claim.map(claim),
    }
}

pub fn summary(backup: v1::Backup) -> Result<Summary, Failure> {
    let claim = |claim: v1::BackupClaim| Claim {
        cluster_id: claim.cluster_id,
        namespace: claim.namespace,
        name: claim.name,
        storage_class: claim.storage_class,
        access_modes: claim.access_modes,
        volume_mode: claim.volume_mode,
        labels: claim.labels.into_iter().collect(),
        schedule: claim.schedule,
        group: claim.group,
        group_size: claim.group_size,
    };
    let mut summary = Summary {
        volume_id: parse(&backup.volume_id)?,
        volume_name: backup.volume_name,
        snapshot_id: backup.snapshot_id,
        snapshot_unix_ms: backup.snapshot_unix_ms,
        size_bytes: backup.size_bytes,
        logical_block_bytes: backup.logical_block_bytes,
        replicas: backup.replicas,
        labels: backup.labels.into_iter().collect(),
        encrypted: backup.encrypted,
        claim: backup.claim.map(claim),
    };
    if !summary.fits() {
        tracing::warn!(volume = summary.volume_name, "the labels of the claim are too long, so the backup has none");
        summary.claim.iter_mut().for_each(|claim| claim.labels.clear());
    }
    let is_valid = holdfast_types::block::Geometry::new(summary.size_bytes, summary.logical_block_bytes).is_some();
    if is_valid && summary.fits() {
        Ok(summary)
    } else {
        Err(Failure::invalid("the description of the volume is invalid"))
    }
}
