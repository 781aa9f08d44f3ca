//! Calls the server that holds the index of an S3 store, and describes its volumes for a plan.

use std::time::Duration;

use holdfast_service_names::Kind;
use holdfast_service_names::s3_layout::{Disk, Layout, Volume};
use holdfast_wire_transport::PeerRole;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::cluster_client::{CallError, Client};
use crate::services::answer;
use crate::v1;
use crate::v1::s3_stores_client::S3StoresClient;

/// Longer than a server waits for an index that is being opened, and then for its volume.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
const CHECKED_WITHIN: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The longest lists of buckets and of keys.
const ANSWER_BYTES_MAX: usize = 64 << 20;

impl v1::Volume {
    /// The name of its S3 store, and its number in that. Part 0 has the index.
    pub fn s3_part(&self) -> Option<(&str, u8)> {
        self.part().filter(|part| part.kind == Kind::S3Store).map(|part| (part.service, part.number))
    }

    /// `bytes`: the size that was requested for it, which it may not have yet.
    pub fn in_s3_layout(&self, bytes: u64) -> Volume {
        Volume {
            bytes,
            claimed_bytes: self.size_bytes,
            disks: self.replicas.iter().map(|replica| replica.disk_id.clone()).collect(),
            is_fixed: false,
        }
    }
}

impl v1::ListNodesResponse {
    /// New volumes get this many replicas, on disks of this class unless it is empty.
    pub fn s3_layout(&self, volumes: Vec<Volume>, replicas: u32, class: &str) -> Layout {
        let mut layout = Layout { volumes, replicas: replicas as usize, ..Layout::default() };
        for node in &self.nodes {
            for disk in node.disks.iter().filter(|disk| disk.state() == v1::DiskState::Formatted) {
                let is_active = node.state() == v1::NodeState::Active && disk.life() == v1::DiskLife::Active;
                let takes_new_volumes = is_active && (class.is_empty() || disk.class == class);
                layout.disks.insert(
                    disk.disk_id.clone(),
                    Disk { node: node.node_id.clone(), free_bytes: disk.placeable_bytes, takes_new_volumes },
                );
            }
        }
        layout
    }
}

impl Client {
    /// `index` has to have its holder. This and the following calls fail if that is unreachable, or does not serve it now.
    pub async fn call_s3<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        index: &v1::Volume,
        call: impl FnOnce(S3StoresClient<Channel>) -> F,
    ) -> Result<T, CallError> {
        answer(call(self.s3_stores_at(index, ANSWER_WITHIN).await?).await)
    }

    pub async fn s3_store(&self, index: &v1::Volume) -> Result<v1::S3StoreStatus, CallError> {
        let request = v1::S3StoreRequest { volume_id: index.volume_id.clone(), name: String::new() };
        self.call_s3(index, |mut server| async move { server.get_s3_store(request).await }).await
    }

    pub async fn check_s3_store(&self, index: &v1::Volume, reads_data: bool) -> Result<v1::S3Check, CallError> {
        let request = v1::CheckS3StoreRequest { volume_id: index.volume_id.clone(), reads_data };
        answer(self.s3_stores_at(index, CHECKED_WITHIN).await?.check_s3_store(request).await)
    }

    async fn s3_stores_at(&self, index: &v1::Volume, within: Duration) -> Result<S3StoresClient<Channel>, CallError> {
        let channel = self.process(&index.server()?, PeerRole::Service, within).await?;
        Ok(S3StoresClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
    }
}
