//! The holders of a volume, also as nodes of versions report and grant them that cannot share volumes.

use holdfast_reasons::{Reason, ReasonCode};
use holdfast_service_names::MIRROR_HOLDER_PREFIX;
use holdfast_service_names::hold::Hold;
use tonic::Code;

use crate::cluster_client::{CallError, Client};
use crate::v1;

impl v1::Volume {
    /// In the order of their epochs.
    pub fn holders(&self) -> Vec<v1::Attachment> {
        holders(&self.attachments, &self.attached_to, self.epoch)
    }

    /// Whether it is a standby of a mirror, or was fenced by one. Its content may be a part of one point and of another.
    pub fn is_held_by_mirror(&self) -> bool {
        self.attached_to.starts_with(MIRROR_HOLDER_PREFIX)
    }

    /// What keeps all users away from it, if anything does.
    pub fn hold(&self) -> Option<Hold<'_>> {
        Hold::of(&self.attached_to)
    }

    /// Whether a part of it may have the content of a snapshot, and the rest a later one.
    pub fn is_being_reverted(&self) -> bool {
        matches!(self.hold(), Some(Hold::Revert(_)))
    }

    /// The names of the holders, separated by commas.
    pub fn holder_names(&self) -> String {
        self.holders().into_iter().map(|attachment| attachment.holder).collect::<Vec<_>>().join(",")
    }
}

impl v1::LocalReplica {
    /// In the order of their epochs.
    pub fn holders(&self) -> Vec<v1::Attachment> {
        holders(&self.attachments, &self.attached_to, self.epoch)
    }
}

impl v1::Access {
    pub fn is_shared(self) -> bool {
        self != v1::Access::Exclusive
    }
}

impl Client {
    /// Attaches a volume with exactly the requested access.
    ///
    /// # Errors
    /// As for [`Client::call_volume`], or the leader is of a version that cannot share volumes.
    pub async fn attach_volume(
        &self,
        request: &v1::AttachVolumeRequest,
    ) -> Result<v1::AttachVolumeResponse, CallError> {
        let volume_id = &request.volume_id;
        let attach = self.call_volume(volume_id, |mut node| async move { node.attach_volume(request.clone()).await });
        let granted = attach.await?;
        if granted.access == request.access {
            return Ok(granted);
        }
        if !granted.already {
            self.detach_volume(volume_id, granted.epoch).await?;
        }
        Err(CallError::Refused {
            code: Code::FailedPrecondition,
            reason: Some(ReasonCode::Known(Reason::NodeOutdated)),
            message: "the storage node that leads the volume runs a version that cannot share volumes: update it"
                .into(),
        })
    }

    /// Ends an attachment: requests of its epoch have no effect any more.
    ///
    /// # Errors
    /// As for [`Client::call_volume`].
    pub async fn detach_volume(&self, volume_id: &str, epoch: u64) -> Result<(), CallError> {
        let request = &v1::DetachVolumeRequest { volume_id: volume_id.to_owned(), epoch };
        let detach = self.call_volume(volume_id, |mut node| async move { node.detach_volume(request.clone()).await });
        detach.await.map(drop)
    }
}

fn holders(attachments: &[v1::Attachment], attached_to: &str, epoch: u64) -> Vec<v1::Attachment> {
    if attachments.is_empty() && !attached_to.is_empty() {
        return vec![v1::Attachment { holder: attached_to.to_owned(), epoch, access: v1::Access::Exclusive.into() }];
    }
    attachments.to_vec()
}
