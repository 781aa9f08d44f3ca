//! The hosts of a share. Its volume is attached to a server, which admits the hosts and counts their epochs itself.

use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_service_names::{SHARE_POOL, pool_of, server_address};
use holdfast_wire_transport::PeerRole;
use tonic::transport::Channel;

use crate::cluster_client::{CallError, Client};
use crate::labels::RESTORE_LABEL;
use crate::services::{NOT_TAKEN, answer};
use crate::v1;
use crate::v1::shares_client::SharesClient;

/// Longer than a server waits for a share that starts.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

impl v1::Volume {
    pub fn is_share(&self) -> bool {
        pool_of(&self.labels) == Some(SHARE_POOL)
    }
}

impl Client {
    /// Replaces the server of a share, as its holder, by the hosts that it has admitted. If those are unknown, there are
    /// none, and `unserved` says why. Other services have no hosts. Other volumes stay as they are.
    pub async fn with_hosts(&self, mut volume: v1::Volume) -> v1::Volume {
        let server = pool_of(&volume.labels).and_then(|pool| server_address(pool, &volume.attached_to));
        if volume.is_only_for_servers() && server.is_some() {
            return v1::Volume { attached_to: String::new(), attachments: Vec::new(), ..volume };
        }
        let is_of_server = volume.attached_to.is_empty() || server_address(SHARE_POOL, &volume.attached_to).is_some();
        let is_complete = volume.state() == v1::VolumeState::Ready && !volume.labels.contains_key(RESTORE_LABEL);
        if !(volume.is_share() && is_of_server && is_complete) {
            return volume;
        }
        let status = match volume.server() {
            Ok(server) => self.share(&server, &volume.volume_id).await.map_err(|error| error.to_string()),
            Err(_) => Err(NOT_TAKEN.to_owned()),
        };
        volume.attachments = status.map(|status| status.admissions).unwrap_or_else(|message| {
            let code = Reason::NoServer.code().into();
            volume.unserved.get_or_insert(v1::Reason { code, message, ..v1::Reason::default() });
            Vec::new()
        });
        let latest = volume.attachments.last().cloned().unwrap_or_default();
        v1::Volume { attached_to: latest.holder, epoch: latest.epoch, ..volume }
    }

    /// This and the following calls fail if the server is unreachable, or does not serve the share now.
    pub async fn share(&self, server: &str, volume_id: &str) -> Result<v1::ShareStatus, CallError> {
        let request = v1::GetShareRequest { volume_id: volume_id.to_owned() };
        answer(self.shares_at(server).await?.get_share(request).await)
    }

    pub async fn admit(&self, server: &str, request: v1::AdmitRequest) -> Result<v1::ShareStatus, CallError> {
        answer(self.shares_at(server).await?.admit(request).await)
    }

    pub async fn revoke(&self, server: &str, volume_id: &str, epoch: u64) -> Result<(), CallError> {
        let request = v1::RevokeRequest { volume_id: volume_id.to_owned(), epoch };
        answer(self.shares_at(server).await?.revoke(request).await).map(drop)
    }

    pub async fn set_share_trim(&self, server: &str, volume_id: &str, every_seconds: u32) -> Result<(), CallError> {
        let request = v1::SetShareTrimRequest { volume_id: volume_id.to_owned(), every_seconds };
        answer(self.shares_at(server).await?.set_share_trim(request).await).map(drop)
    }

    /// For this call it is enough that the server holds the share.
    pub async fn repair_share(
        &self,
        server: &str,
        volume_id: &str,
        again: bool,
    ) -> Result<v1::RepairShareResponse, CallError> {
        let request = v1::RepairShareRequest { volume_id: volume_id.to_owned(), again };
        answer(self.shares_at(server).await?.repair_share(request).await)
    }

    /// As [`Client::repair_share`].
    pub async fn check_share(
        &self,
        server: &str,
        volume_id: &str,
        again: bool,
    ) -> Result<v1::RepairShareResponse, CallError> {
        let request = v1::RepairShareRequest { volume_id: volume_id.to_owned(), again };
        answer(self.shares_at(server).await?.check_share(request).await)
    }

    async fn shares_at(&self, server: &str) -> Result<SharesClient<Channel>, CallError> {
        self.process(server, PeerRole::Service, ANSWER_WITHIN).await.map(SharesClient::new)
    }
}
