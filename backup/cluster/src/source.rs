//! Reads a snapshot from its replicas: from a follower if one answers, so that the leader serves only the volume's user.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use holdfast_backup_mover::{Error, Ranges, Snapshot};
use holdfast_encryption_cipher::Cipher;
use holdfast_wire_api::cluster_client::Client;
use holdfast_wire_api::v1::{self, node_client::NodeClient};
use parking_lot::{Mutex, MutexGuard};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// A storage node itself answers within ten seconds, even if its disk hangs.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// Longer than a restart of all storage nodes.
const REPEAT_FOR: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A replica that has failed to answer is not asked for this many times as long as that took, and at least a moment.
const REST_FACTOR: u32 = 10;
const REST_MIN: Duration = Duration::from_millis(100);

pub struct Source {
    client: Client,
    snapshot_id: String,
    /// Older snapshots of the volume.
    bases: Vec<String>,
    /// An older snapshot that stands for any base, because it equals the parent, which another site may have made.
    equal_base: Option<String>,
    /// The leader is the last one.
    replicas: Vec<Replica>,
    /// Of an encrypted volume. A backup has the plaintext, which can be compressed and shared.
    cipher: Option<Cipher>,
}

struct Replica {
    node: String,
    address: String,
    connection: tokio::sync::Mutex<Option<NodeClient<Channel>>>,
    rests_until: Mutex<Instant>,
}

impl Source {
    /// `replicas`: the names and API addresses of their nodes, in the order in which they are asked. `bases`: older
    /// snapshots of the volume.
    pub fn new(
        client: Client,
        replicas: impl IntoIterator<Item = (String, String)>,
        snapshot_id: String,
        bases: Vec<String>,
        cipher: Option<Cipher>,
    ) -> Source {
        let replica =
            |(node, address)| Replica { node, address, connection: None.into(), rests_until: Instant::now().into() };
        let replicas = replicas.into_iter().map(replica).collect();
        Source { client, snapshot_id, bases, equal_base: None, replicas, cipher }
    }

    /// Names the older snapshot that equals the parent of the backup.
    pub(crate) fn with_equal_base(self, equal_base: Option<String>) -> Source {
        Source { equal_base, ..self }
    }

    /// Asks one replica after the other, until one answers, all have refused for good, or the time is over.
    async fn call<T, R>(&self, call: impl Fn(NodeClient<Channel>) -> R) -> Result<T, Error>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let until = Instant::now() + REPEAT_FOR;
        let mut candidates: Vec<&Replica> = self.replicas.iter().collect();
        let mut last = "the volume has no replica".to_owned();
        let mut lost = 0;
        while !candidates.is_empty() && Instant::now() < until {
            let Some(index) = candidates.iter().position(|replica| *replica.rest() <= Instant::now()) else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let replica = candidates[index];
            let begun = Instant::now();
            let attempt = async { call(replica.connect(&self.client).await?).await };
            let status = match tokio::time::timeout(ANSWER_WITHIN, attempt).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(format!("no answer within {ANSWER_WITHIN:?}")),
            };
            last = match status.code() {
                Code::Unimplemented | Code::PermissionDenied => {
                    format!("storage node {}: {}; it may need an update", replica.node, status.message())
                }
                _ => format!("storage node {}: {}", replica.node, status.message()),
            };
            lost += usize::from(status.code() == Code::DataLoss);
            if lost == self.replicas.len() {
                return Err(Error::SnapshotDamaged(last));
            }
            match status.code() {
                Code::DataLoss | Code::Unimplemented | Code::PermissionDenied => _ = candidates.remove(index),
                Code::InvalidArgument | Code::OutOfRange => break,
                // Only the leader says that a snapshot does not exist.
                _ if holdfast_wire_api::refusal::reason(&status)
                    == Some(holdfast_reasons::Reason::UnknownSnapshot.into()) =>
                {
                    break;
                }
                _ => *replica.rest() = Instant::now() + (begun.elapsed() * REST_FACTOR).clamp(REST_MIN, REPEAT_FOR / 2),
            }
        }
        Err(Error::Snapshot(last.into()))
    }
}

impl Replica {
    fn rest(&self) -> MutexGuard<'_, Instant> {
        self.rests_until.lock()
    }

    /// A channel that was connected once connects again by itself.
    async fn connect(&self, cluster: &Client) -> Result<NodeClient<Channel>, Status> {
        let mut connection = self.connection.lock().await;
        if let Some(client) = &*connection {
            return Ok(client.clone());
        }
        let client = cluster.node(&self.address).await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(connection.insert(client).clone())
    }
}

impl Snapshot for Source {
    fn has_base(&self, snapshot_id: &str) -> bool {
        self.equal_base.is_some() || self.bases.iter().any(|base| base == snapshot_id)
    }

    async fn list(&self, base: Option<&str>, offset: u64) -> Result<Ranges, Error> {
        let snapshot_id = self.snapshot_id.clone();
        let base_snapshot_id =
            base.map(|base| self.equal_base.as_deref().unwrap_or(base)).unwrap_or_default().to_owned();
        let request = v1::ListSnapshotBlocksRequest { snapshot_id, base_snapshot_id, offset, limit: 0 };
        let page = self.call(|mut node| {
            let request = request.clone();
            async move { node.list_snapshot_blocks(request).await }
        });
        let page = page.await?;
        let ranges = page.ranges.iter().map(|range| range.offset..range.offset + range.length).collect();
        Ok(Ranges { ranges, next_offset: Some(page.next_offset).filter(|next| *next != 0) })
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, Error> {
        let offset = range.start;
        let length = (range.end - range.start) as u32;
        let answer = self.call(|mut node| {
            let request = v1::ReadSnapshotRequest { snapshot_id: self.snapshot_id.clone(), offset, length };
            async move { node.read_snapshot(request).await }
        });
        let data = answer.await?.data;
        // The caller refuses an answer of another length.
        let Some(cipher) = self.cipher.as_ref().filter(|_| data.len() == length as usize) else { return Ok(data) };
        let mut data = BytesMut::from(data);
        cipher.decrypt(offset, &mut data);
        Ok(data.freeze())
    }
}

#[cfg(test)]
mod tests {
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_snapshot_is_damaged_only_if_every_replica_has_lost_the_data() {
        for (codes, is_damaged) in [([Code::DataLoss; 2], true), ([Code::DataLoss, Code::Unimplemented], false)] {
            // No request is sent, so it never connects.
            let client = Client::over(Endpoint::from_static("http://localhost").connect_lazy());
            let replicas = ["a", "b"].map(|name| (name.to_owned(), name.to_owned()));
            let source = Source::new(client, replicas, "snapshot".into(), Vec::new(), None);
            let codes = Mutex::new(codes.into_iter());
            let answer = source.call(|_| {
                let status = Status::new(codes.lock().next().unwrap(), "refused");
                std::future::ready(Err::<Response<()>, Status>(status))
            });
            assert_eq!(matches!(answer.await, Err(Error::SnapshotDamaged(_))), is_damaged);
        }
    }
}
