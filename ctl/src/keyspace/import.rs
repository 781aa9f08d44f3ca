//! Sends a snapshot of etcd to the server of a keyspace.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_keyspace_snapshot::{ReadError, Reader};
use holdfast_wire_api::v1;
use tokio::sync::mpsc;

use super::server::{Served, status};
use crate::client::Cluster;

/// A part ends with the row that reaches this.
const PART_BYTES: usize = 512 << 10;
/// The server limits the time of each part.
const IMPORT_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The whole file is verified before the keyspace is changed.
pub async fn run(cluster: &Cluster, name: &str, path: &Path) -> Result<Served> {
    let reader = open(path).with_context(|| format!("cannot import {}", path.display()))?;
    let (volume, _) = status(cluster, name).await?;
    let ((sender, mut parts), volume_id) = (mpsc::channel(2), volume.volume_id.clone());
    let reading = tokio::task::spawn_blocking(move || send_parts(&reader, volume_id, &sender));
    let parts = futures::stream::poll_fn(move |context| parts.poll_recv(context));
    let imported = cluster.client().import_snapshot(&volume, parts, IMPORT_WITHIN).await;
    if reading.is_finished() {
        reading.await?.with_context(|| format!("cannot import {}", path.display()))?;
    }
    Ok((volume, imported.with_context(|| format!("cannot import into keyspace {name}"))?))
}

fn open(path: &Path) -> Result<Reader, ReadError> {
    let file = if path == Path::new("-") {
        let mut copy = tempfile::tempfile()?;
        std::io::copy(&mut std::io::stdin(), &mut copy)?;
        copy
    } else {
        File::open(path)?
    };
    let reader = Reader::open(file)?;
    reader.rows(|_, _, _| true).map(|()| reader)
}

fn send_parts(
    reader: &Reader,
    volume_id: String,
    sender: &mpsc::Sender<v1::ImportSnapshotRequest>,
) -> Result<(), ReadError> {
    let (mut part, mut bytes) = (v1::ImportSnapshotRequest { volume_id, ..Default::default() }, 0);
    reader.rows(|bucket, key, value| {
        part.rows.push(v1::SnapshotRow { bucket: bucket.to_vec(), key: key.to_vec(), value: value.to_vec() });
        bytes += key.len() + value.len();
        if bytes < PART_BYTES {
            return true;
        }
        bytes = 0;
        sender.blocking_send(std::mem::take(&mut part)).is_ok()
    })?;
    // If this fails, the server has refused the import, and the call says why.
    let _ = sender.blocking_send(v1::ImportSnapshotRequest { is_last: true, ..part });
    Ok(())
}
