//! The service `Host`: what the operator needs on a Kubernetes node for backups, encryption and salvage.

mod checks;
mod freezes;
mod notes;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_encryption_cipher::VolumeKey;
use holdfast_encryption_keyring::{KeyError, Keyring, WrappedKey};
use holdfast_wire_api::cluster_client::tls_from_files;
use holdfast_wire_api::v1::host_server::{self, HostServer};
use holdfast_wire_api::{channel, v1};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

use self::checks::Checks;
use self::freezes::Freezes;
use self::notes::Notes;
use super::volumes::Volumes;

type Answer<T> = Result<Response<T>, Status>;

pub struct Host {
    volumes: Arc<Volumes>,
    freezes: Arc<Freezes>,
    checks: Arc<Checks>,
}

impl Host {
    /// Undoes what the former plugin has left. Call it before any volume is unstaged: a file system that is unmounted
    /// while it is frozen cannot be thawed.
    pub fn open(volumes: Arc<Volumes>, notes: &Path) -> io::Result<Arc<Host>> {
        let freezes = Freezes::open(Arc::clone(&volumes), Notes::open(notes.join("frozen"))?);
        let checks = Checks::open(Arc::clone(&volumes), Notes::open(notes.join("checked"))?);
        Ok(Arc::new(Host { volumes, freezes, checks }))
    }

    /// Serves with the certificate of this node's agent, which that enrols and renews in `pki`.
    pub async fn serve(self: Arc<Host>, listener: TcpListener, pki: PathBuf, node: String) {
        let tls = move || {
            let file = |suffix: &str| pki.join(format!("agent-{node}.{suffix}"));
            let tls = tls_from_files(&file("pem"), &file("key"), &pki.join("ca.pem"));
            tls.inspect_err(|error| tracing::warn!(%error, "cannot use the certificate of the agent yet")).ok()
        };
        let server = tonic::transport::Server::builder().add_service(HostServer::from_arc(self));
        if let Err(error) = server.serve_with_incoming(channel::incoming_of_admins(listener, tls)).await {
            tracing::error!(%error, "the service for the operator has failed");
        }
    }

    /// For the end of the process.
    pub fn thaw_all(&self) {
        self.freezes.end_all();
    }

    fn keyring(&self) -> Result<Keyring, Status> {
        self.volumes.keys.keyring().map_err(key_failure)
    }
}

#[tonic::async_trait]
impl host_server::Host for Host {
    async fn flush_volume(&self, request: Request<v1::FlushVolumeRequest>) -> Answer<v1::FlushVolumeResponse> {
        let (v1::FlushVolumeRequest { volume, freeze }, freezes) = (request.into_inner(), Arc::clone(&self.freezes));
        let freeze_id = blocking(move || freezes.flush(&volume, freeze)).await?;
        Ok(Response::new(v1::FlushVolumeResponse { freeze_id }))
    }

    async fn thaw_volume(&self, request: Request<v1::ThawVolumeRequest>) -> Answer<v1::ThawVolumeResponse> {
        let (v1::ThawVolumeRequest { volume, freeze_id }, freezes) = (request.into_inner(), Arc::clone(&self.freezes));
        let was_frozen = blocking(move || Ok(freezes.end(&volume, freeze_id))).await?;
        Ok(Response::new(v1::ThawVolumeResponse { was_frozen }))
    }

    async fn drop_volume(&self, request: Request<v1::DropVolumeRequest>) -> Answer<v1::DropVolumeResponse> {
        let volume = request.get_ref().volume_id.parse();
        let volume = volume.map_err(|_| Status::invalid_argument("volume_id must be the identifier of a volume"))?;
        let volumes = Arc::clone(&self.volumes);
        blocking(move || Ok(volumes.drop_deleted(volume)?)).await?;
        Ok(Response::new(v1::DropVolumeResponse {}))
    }

    async fn check_file_system(
        &self,
        request: Request<v1::CheckFileSystemRequest>,
    ) -> Answer<v1::CheckFileSystemResponse> {
        let (grant, checks) = (request.into_inner().volume.unwrap_or_default(), Arc::clone(&self.checks));
        let found = blocking(move || checks.run(&grant)).await?;
        Ok(Response::new(v1::CheckFileSystemResponse { file_system: found.map_or("", |kind| kind.name()).into() }))
    }

    async fn get_wrapping_key(&self, _: Request<v1::GetWrappingKeyRequest>) -> Answer<v1::GetWrappingKeyResponse> {
        let key_id = self.keyring()?.kms().map_err(key_failure)?.current().await.map_err(key_failure)?;
        Ok(Response::new(v1::GetWrappingKeyResponse { key_id }))
    }

    async fn wrap_key(&self, request: Request<v1::WrapKeyRequest>) -> Answer<v1::WrapKeyResponse> {
        let key = VolumeKey::from_bytes(&request.get_ref().volume_key);
        let key = key.ok_or_else(|| Status::invalid_argument("the key of a volume has 32 bytes"))?;
        let wrapped = self.keyring()?.kms().map_err(key_failure)?.wrap(&key).await.map_err(key_failure)?;
        Ok(Response::new(v1::WrapKeyResponse { wrapped_key: wrapped.to_string() }))
    }

    async fn unwrap_key(&self, request: Request<v1::UnwrapKeyRequest>) -> Answer<v1::UnwrapKeyResponse> {
        let wrapped: WrappedKey = request.get_ref().wrapped_key.parse().map_err(key_failure)?;
        let key = self.keyring()?.unwrap(&wrapped).await.map_err(key_failure)?;
        Ok(Response::new(v1::UnwrapKeyResponse { volume_key: key.reveal().to_vec() }))
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Status> + Send + 'static) -> Result<T, Status> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|error| Status::internal(format!("the request stopped unexpectedly: {error}")))?
}

fn key_failure(error: KeyError) -> Status {
    Status::failed_precondition(error.to_string())
}
