//! What the APIs that manage stores have in common.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use holdfast_reasons::Reason;
use holdfast_service_names::server_address;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::refusal::refuse;
use holdfast_wire_transport::{Bearer, PeerRole};
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use crate::Service;
use crate::process::Process;
use crate::settings::Settings as _;
use crate::volume::Volume;

/// Time for a part that is being opened.
const OPEN_WITHIN: Duration = Duration::from_secs(3);
/// A server that is silent for longer does not keep a change from being answered.
const SETTINGS_READ_WITHIN: Duration = Duration::from_secs(2);

impl<S: Service> Process<S> {
    /// Finds the part 0 that a request names, and gives `open` a short time to wait for it.
    pub async fn open_store<T, F: Future<Output = Option<T>>>(
        &self,
        volume_id: &str,
        open: impl FnOnce(Arc<Volume<S>>) -> F,
    ) -> Result<T, Status> {
        let id: VolumeId = volume_id.parse().map_err(|_| invalid("volume_id: it is no identifier"))?;
        let store = timeout(OPEN_WITHIN, async { open(self.first_part(id)?).await }).await.ok().flatten();
        store.ok_or_else(|| {
            unavailable(format_args!("the server at {} does not serve the store yet", self.server.config.listen))
        })
    }

    /// The URL of a store at each server of the pool.
    pub fn urls(&self, first_part: &Volume<S>, settings: &S::Settings) -> Vec<String> {
        let config = &self.server.config;
        let port = first_part.route.volume().map_or(0, |volume| volume.port as u16);
        let scheme = if settings.tls().is_optional { "http" } else { "https" };
        let servers = self.server.standby.view().borrow().servers.clone();
        let apis = servers.iter().filter_map(|holder| server_address(config.pool, holder)).chain([config.listen]);
        let addresses: BTreeSet<_> = apis.map(|api| SocketAddr::new(api.ip(), port)).collect();
        addresses.iter().map(|address| format!("{scheme}://{address}")).collect()
    }

    /// Returns when the servers of the pool have read the settings of the store again, as far as they answer.
    pub async fn announce_settings(&self, first_part: VolumeId) {
        let readings = join(self.read_settings(first_part), self.peers.announce(&self.server, first_part));
        let _ = timeout(SETTINGS_READ_WITHIN, readings).await;
    }
}

/// An interceptor of requests.
pub fn admit_admins(request: Request<()>) -> Result<Request<()>, Status> {
    match request.extensions().get::<Bearer>() {
        Some(bearer) if bearer.peer.role == PeerRole::Admin => Ok(request),
        _ => Err(refuse(Code::PermissionDenied, Reason::NotAllowed, "only the role admin uses this service")),
    }
}

pub fn invalid(message: &str) -> Status {
    refuse(Code::InvalidArgument, Reason::InvalidArgument, message)
}

pub fn unavailable(cause: impl ToString) -> Status {
    refuse(Code::Unavailable, Reason::NoServer, &cause.to_string())
}
