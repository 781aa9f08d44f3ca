//! Calls the server that holds a keyspace.

use std::time::Duration;

use holdfast_service_names::{KEYSPACE_POOL, pool_of};
use holdfast_wire_transport::PeerRole;
use tonic::transport::Channel;

use crate::cluster_client::{CallError, Client};
use crate::services::answer;
use crate::v1;
use crate::v1::keyspace_checks_client::KeyspaceChecksClient;
use crate::v1::keyspaces_client::KeyspacesClient;

/// Longer than a server waits for a keyspace that is being opened, and then for its volume.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);
const CHECKED_WITHIN: Duration = Duration::from_secs(60 * 60);

impl v1::Volume {
    pub fn is_keyspace(&self) -> bool {
        pool_of(&self.labels) == Some(KEYSPACE_POOL)
    }
}

impl Client {
    /// `volume` has to have its holder. This and the following calls fail if that is unreachable, or does not serve it now.
    pub async fn keyspace(&self, volume: &v1::Volume) -> Result<v1::KeyspaceStatus, CallError> {
        let request = v1::GetKeyspaceRequest { volume_id: volume.volume_id.clone() };
        answer(self.keyspaces_at(volume, ANSWER_WITHIN).await?.get_keyspace(request).await)
    }

    pub async fn configure_keyspace(
        &self,
        volume: &v1::Volume,
        settings: v1::KeyspaceSettings,
    ) -> Result<v1::KeyspaceStatus, CallError> {
        let request = v1::ConfigureKeyspaceRequest { volume_id: volume.volume_id.clone(), settings: Some(settings) };
        answer(self.keyspaces_at(volume, ANSWER_WITHIN).await?.configure_keyspace(request).await)
    }

    pub async fn issue_credentials(&self, volume: &v1::Volume, user: &str) -> Result<v1::Credentials, CallError> {
        let request = v1::IssueCredentialsRequest { volume_id: volume.volume_id.clone(), user: user.to_owned() };
        answer(self.keyspaces_at(volume, ANSWER_WITHIN).await?.issue_credentials(request).await)
    }

    pub async fn import_snapshot(
        &self,
        volume: &v1::Volume,
        parts: impl tokio_stream::Stream<Item = v1::ImportSnapshotRequest> + Send + 'static,
        within: Duration,
    ) -> Result<v1::KeyspaceStatus, CallError> {
        answer(self.keyspaces_at(volume, within).await?.import_snapshot(parts).await)
    }

    pub async fn check_keyspace(&self, volume: &v1::Volume) -> Result<v1::KeyspaceCheck, CallError> {
        let channel = self.process(&volume.server()?, PeerRole::Service, CHECKED_WITHIN).await?;
        let request = v1::GetKeyspaceRequest { volume_id: volume.volume_id.clone() };
        answer(KeyspaceChecksClient::new(channel).check_keyspace(request).await)
    }

    async fn keyspaces_at(&self, volume: &v1::Volume, within: Duration) -> Result<KeyspacesClient<Channel>, CallError> {
        self.process(&volume.server()?, PeerRole::Service, within).await.map(KeyspacesClient::new)
    }
}
