//! Registers the driver with kubelet, by kubelet's plugin registration v1.
//!
//! Kubelet watches a directory of sockets. For each new one it requests the plugin's information, connects to the
//! endpoint named there, requests the node's information and reports the result. A socket that was removed and created
//! again is registered again, so a driver that starts deletes an existing socket. Kubelet does not repeat a registration
//! that it has reported as failed, for example while the API server was away, so the socket is then created again too.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::DRIVER;
use crate::kubelet::registration_server::{Registration, RegistrationServer};
use crate::kubelet::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use crate::server::{self, ServerError};

/// Version of CSI for kubelet's plugin watcher, which checks only the major number.
const CSI_VERSION: &str = "1.0.0";
/// The time from a failed registration to the new socket.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

struct Registrar {
    endpoint: PathBuf,
    failures: Arc<Notify>,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER.into(),
            endpoint: self.endpoint.to_string_lossy().into_owned(),
            supported_versions: vec![CSI_VERSION.into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let status = request.into_inner();
        if status.plugin_registered {
            tracing::info!("kubelet registered the driver");
        } else {
            tracing::error!(error = status.error, "kubelet failed to register the driver; registering again");
            self.failures.notify_one();
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

/// Serves `socket` until the shutdown. `endpoint`: the driver's own socket, by a path that kubelet can open.
pub async fn serve(socket: &Path, endpoint: &Path, shutdown: watch::Receiver<bool>) -> Result<(), ServerError> {
    let failures = Arc::new(Notify::new());
    loop {
        let registrar = Registrar { endpoint: endpoint.to_owned(), failures: Arc::clone(&failures) };
        let routes = Routes::new(RegistrationServer::new(registrar));
        let retry = async {
            failures.notified().await;
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        tokio::select! {
            ended = server::serve(routes, socket, shutdown.clone()) => return ended,
            () = retry => {}
        }
    }
}
