//! A plugin with the KMS v2 API of Kubernetes. Its keys are derived from their names, so they protect nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use holdfast_wire_api::kms::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};
use holdfast_wire_api::kms::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};
use ring::digest::{SHA256, digest};
use tokio::sync::oneshot;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

/// Decrypt needs this annotation back, as the plugins of some clouds do.
const ANNOTATION: &str = "check.example.com";

/// Serves until it is dropped.
pub struct Plugin {
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

struct Service {
    keys: PathBuf,
}

impl Plugin {
    /// `keys`: a file with the names of the keys that have not expired, which is read for each call. The last one is the
    /// current one.
    pub fn start(socket: &Path, keys: &Path) -> io::Result<Plugin> {
        _ = std::fs::remove_file(socket);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _entered = runtime.enter();
            UnixListenerStream::new(tokio::net::UnixListener::bind(socket)?)
        };
        let (service, (stop, stopped)) = (Service { keys: keys.to_owned() }, oneshot::channel());
        let serve = async {
            let server = tonic::transport::Server::builder().add_service(KeyManagementServiceServer::new(service));
            tokio::select! { _ = server.serve_with_incoming(listener) => {}, _ = stopped => {} }
        };
        Ok(Plugin { running: Some((stop, std::thread::spawn(move || runtime.block_on(serve)))) })
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            _ = thread.join();
        }
    }
}

impl Service {
    fn names(&self) -> Vec<String> {
        std::fs::read_to_string(&self.keys).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    fn current(&self) -> Result<String, Status> {
        self.names().pop().ok_or_else(|| Status::permission_denied("all keys have expired"))
    }
}

#[tonic::async_trait]
impl KeyManagementService for Service {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(StatusResponse { version: "v2".into(), healthz: "ok".into(), key_id: self.current()? }))
    }

    async fn encrypt(&self, request: Request<EncryptRequest>) -> Result<Response<EncryptResponse>, Status> {
        let key_id = self.current()?;
        let ciphertext = mask(&key_id, &request.get_ref().plaintext);
        Ok(Response::new(EncryptResponse { ciphertext, key_id, annotations: [(ANNOTATION.into(), vec![0xff])].into() }))
    }

    async fn decrypt(&self, request: Request<DecryptRequest>) -> Result<Response<DecryptResponse>, Status> {
        let DecryptRequest { ciphertext, key_id, annotations, .. } = request.into_inner();
        if !self.names().contains(&key_id) {
            return Err(Status::permission_denied(format!("the key {key_id} has expired")));
        }
        if annotations.get(ANNOTATION) != Some(&vec![0xff]) {
            return Err(Status::invalid_argument("the annotation is missing"));
        }
        Ok(Response::new(DecryptResponse { plaintext: mask(&key_id, &ciphertext) }))
    }
}

fn mask(key_id: &str, data: &[u8]) -> Vec<u8> {
    data.iter().zip(digest(&SHA256, key_id.as_bytes()).as_ref().iter().cycle()).map(|(a, b)| a ^ b).collect()
}
