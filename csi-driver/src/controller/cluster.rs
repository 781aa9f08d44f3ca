//! Client of the storage cluster that the driver belongs to, with credentials that may be renewed at any time.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures::{StreamExt as _, stream};
use holdfast_host::trim::TrimEvery;
use holdfast_reasons::Reason;
use holdfast_wire_api::cluster_client::{CallError, Client, CredentialsError};
use holdfast_wire_api::{calls, v1};
use parking_lot::Mutex;

/// A certificate, its key and the trusted authorities have a few thousand bytes; a Secret has at most one mebibyte.
const PEM_BYTES_MAX: u64 = 1 << 20;

const SHARES_AT_ONCE: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("cannot read {path}")]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(transparent)]
    Call(#[from] CallError),
}

pub struct Cluster {
    credentials: Credentials,
}

enum Credentials {
    Files { endpoints: Vec<String>, pki: PathBuf, current: Mutex<Option<(Pem, Client)>> },
    Client(Client),
}

#[derive(PartialEq, Eq)]
struct Pem {
    certificate: String,
    key: String,
    roots: String,
}

impl Cluster {
    /// `pki`: a directory with `tls.pem`, `tls.key` and `ca.pem`, which are read again before each call, since they are
    /// renewed.
    pub fn new(endpoints: Vec<String>, pki: PathBuf) -> Cluster {
        Cluster { credentials: Credentials::Files { endpoints, pki, current: Mutex::new(None) } }
    }

    /// Uses the client's credentials permanently.
    pub fn with_client(client: Client) -> Cluster {
        Cluster { credentials: Credentials::Client(client) }
    }

    pub async fn nodes(&self) -> Result<Vec<v1::ClusterNode>, ClusterError> {
        let client = self.client()?;
        let list = client.call(|mut client| async move { client.list_nodes(v1::ListNodesRequest {}).await });
        Ok(list.await?.nodes)
    }

    /// `None`: the volume does not exist. The holders of a share are its hosts: see [`Client::with_hosts`].
    pub async fn volume(&self, volume_id: &str) -> Result<Option<v1::Volume>, ClusterError> {
        let Some(volume) = self.as_stored(volume_id).await? else { return Ok(None) };
        Ok(Some(self.client()?.with_hosts(volume).await))
    }

    async fn as_stored(&self, volume_id: &str) -> Result<Option<v1::Volume>, ClusterError> {
        let request = v1::GetVolumeRequest { volume: volume_id.to_owned() };
        let client = self.client()?;
        let get = client.call(|mut client| {
            let request = request.clone();
            async move { client.get_volume(request).await }
        });
        match get.await {
            Ok(response) => Ok(response.volume),
            Err(error) if error.reason() == Some(Reason::UnknownVolume) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn resize(&self, volume_id: &str, size_bytes: u64) -> Result<(), ClusterError> {
        Ok(calls::resize(&self.client()?, volume_id, size_bytes).await.map(drop)?)
    }

    /// One page of snapshots; empty if the volume does not exist.
    pub async fn snapshots(
        &self,
        request: v1::ListSnapshotsRequest,
    ) -> Result<v1::ListSnapshotsResponse, ClusterError> {
        let client = self.client()?;
        let list = client.call(|mut client| {
            let request = request.clone();
            async move { client.list_snapshots(request).await }
        });
        match list.await {
            Err(error) if error.reason() == Some(Reason::UnknownVolume) => Ok(v1::ListSnapshotsResponse::default()),
            result => Ok(result?),
        }
    }

    /// Idempotent: the same name returns the same snapshot.
    pub async fn create_snapshot(&self, volume_id: &str, name: &str) -> Result<v1::Snapshot, ClusterError> {
        let (volume, name) = (volume_id.to_owned(), name.to_owned());
        let request = v1::CreateSnapshotRequest { volume_id: volume, name, ..v1::CreateSnapshotRequest::default() };
        let client = self.client()?;
        let create = client.call_volume(volume_id, |mut client| {
            let request = request.clone();
            async move { client.create_snapshot(request).await }
        });
        Ok(create.await?.snapshot.unwrap_or_default())
    }

    /// Takes snapshots of all volumes at the same point in time. Idempotent: the same name returns the same snapshots.
    pub async fn create_group_snapshot(
        &self,
        volumes: Vec<String>,
        name: String,
    ) -> Result<Vec<v1::Snapshot>, ClusterError> {
        let request = v1::CreateGroupSnapshotRequest { volumes, name };
        let client = self.client()?;
        let create = client.call(|mut client| {
            let request = request.clone();
            async move { client.create_group_snapshot(request).await }
        });
        Ok(create.await?.snapshots)
    }

    /// Succeeds if the snapshot or its volume no longer exists.
    pub async fn delete_snapshot(&self, volume_id: &str, snapshot_id: &str) -> Result<(), ClusterError> {
        let request = v1::DeleteSnapshotRequest { snapshot_id: snapshot_id.to_owned() };
        let client = self.client()?;
        let delete = client.call_volume(volume_id, |mut client| {
            let request = request.clone();
            async move { client.delete_snapshot(request).await }
        });
        match delete.await {
            Ok(_) => Ok(()),
            Err(error) if error.reason() == Some(Reason::UnknownVolume) => Ok(()),
            // A deleted volume is removed with its last snapshot, possibly during this call.
            Err(error) => match self.volume(volume_id).await? {
                Some(_) => Err(error.into()),
                None => Ok(()),
            },
        }
    }

    /// One page. The error is `NotFound` also if the snapshot's volume no longer exists.
    pub async fn snapshot_blocks(
        &self,
        request: v1::ListSnapshotBlocksRequest,
    ) -> Result<v1::ListSnapshotBlocksResponse, ClusterError> {
        let volume_id = request.snapshot_id.split('@').next().unwrap_or_default().to_owned();
        let client = self.client()?;
        let list = client.call_volume(&volume_id, |mut client| {
            let request = request.clone();
            async move { client.list_snapshot_blocks(request).await }
        });
        Ok(list.await?)
    }

    /// The name of a volume that is being created from the snapshot, if there is one.
    pub async fn created_from(&self, snapshot_id: &str) -> Result<Option<String>, ClusterError> {
        let begins = |volume: &v1::Volume| {
            volume.state() == v1::VolumeState::Creating && volume.origin_snapshot_id == snapshot_id
        };
        Ok(self.volumes(false).await?.into_iter().find(begins).map(|volume| volume.name))
    }

    /// Volumes that are attached, by identifier.
    pub async fn attached(&self) -> Result<BTreeMap<String, v1::Volume>, ClusterError> {
        let (client, volumes) = (self.client()?, self.volumes(true).await?);
        let volumes = stream::iter(volumes).map(|volume| client.with_hosts(volume)).buffer_unordered(SHARES_AT_ONCE);
        let attached = volumes.collect::<Vec<_>>().await.into_iter().filter(|volume| !volume.attached_to.is_empty());
        Ok(attached.map(|volume| (volume.volume_id.clone(), volume)).collect())
    }

    /// `with_replicas`: include data that only the volumes' replicas have, such as attachments.
    async fn volumes(&self, with_replicas: bool) -> Result<Vec<v1::Volume>, ClusterError> {
        let client = self.client()?;
        let (mut volumes, mut after) = (Vec::new(), String::new());
        loop {
            let request = v1::ListVolumesRequest { after, limit: 0, with_replicas };
            let list = client.call(|mut client| {
                let request = request.clone();
                async move { client.list_volumes(request).await }
            });
            let page = list.await?;
            volumes.extend(page.volumes);
            if page.next.is_empty() {
                return Ok(volumes);
            }
            after = page.next;
        }
    }

    /// Attaches the volume to the holder and returns the epoch; if it is attached there already, the present one.
    /// `lead`: the storage node on the same host, which then leads the volume if possible.
    pub async fn attach(
        &self,
        volume_id: &str,
        holder: &str,
        access: v1::Access,
        lead: Option<String>,
    ) -> Result<u64, ClusterError> {
        let (volume_id, holder, access) = (volume_id.to_owned(), holder.to_owned(), access.into());
        let lead_node_id = lead.unwrap_or_default();
        let request = v1::AttachVolumeRequest { volume_id, holder, take_over: false, lead_node_id, access };
        Ok(self.client()?.attach_volume(&request).await?.epoch)
    }

    /// Admits the host to a share. Returns the epoch, and the address of the share's server.
    pub async fn admit(&self, volume_id: &str, host: &str, read_only: bool) -> Result<(u64, String), ClusterError> {
        let server = self.server_of(volume_id).await?;
        let request = v1::AdmitRequest { volume_id: volume_id.to_owned(), host: host.to_owned(), read_only };
        let mut admissions = self.client()?.admit(&server, request).await?.admissions.into_iter();
        Ok((admissions.find(|admission| admission.holder == host).unwrap_or_default().epoch, server))
    }

    pub async fn set_share_trim(&self, volume_id: &str, every: TrimEvery) -> Result<(), ClusterError> {
        let server = self.server_of(volume_id).await?;
        Ok(self.client()?.set_share_trim(&server, volume_id, every.seconds).await?)
    }

    /// Ends an epoch of one of [`v1::Volume::holders`]: its requests have no effect any more.
    pub async fn detach(&self, volume: &v1::Volume, epoch: u64) -> Result<(), ClusterError> {
        let (client, id) = (self.client()?, &volume.volume_id);
        if volume.is_share() {
            return Ok(client.revoke(&self.server_of(id).await?, id, epoch).await?);
        }
        Ok(client.detach_volume(id, epoch).await?)
    }

    async fn server_of(&self, volume_id: &str) -> Result<String, ClusterError> {
        Ok(self.as_stored(volume_id).await?.unwrap_or_default().server()?)
    }

    fn client(&self) -> Result<Client, ClusterError> {
        let (endpoints, pki, current) = match &self.credentials {
            Credentials::Files { endpoints, pki, current } => (endpoints, pki, current),
            Credentials::Client(client) => return Ok(client.clone()),
        };
        let pem = Pem {
            certificate: read(&pki.join("tls.pem"))?,
            key: read(&pki.join("tls.key"))?,
            roots: read(&pki.join("ca.pem"))?,
        };
        let mut current = current.lock();
        if let Some((_, client)) = current.as_ref().filter(|(used, _)| *used == pem) {
            return Ok(client.clone());
        }
        let tls = holdfast_wire_api::cluster_client::tls_from_pem(&pem.certificate, &pem.key, &pem.roots)?;
        let client = Client::new(endpoints.clone(), tls);
        *current = Some((pem, client.clone()));
        Ok(client)
    }
}

fn read(path: &Path) -> Result<String, ClusterError> {
    let failed = |source| ClusterError::File { path: path.to_owned(), source };
    if fs::metadata(path).map_err(failed)?.len() > PEM_BYTES_MAX {
        return Err(failed(io::Error::other("the file is too long")));
    }
    fs::read_to_string(path).map_err(failed)
}
