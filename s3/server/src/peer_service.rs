//! The service `S3Servers`, which takes the calls of the other servers of the pool.

use std::sync::Arc;

use holdfast_s3_data::{Message, Unanswered};
use holdfast_types::id::VolumeId;
use holdfast_types::service::S3_POOL;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::s3_servers_server::{S3Servers, S3ServersServer};
use holdfast_wire_transport::{Bearer, PeerRole};
use tonic::{Request, Response, Status};

use crate::holders::serve_here;
use crate::peers::{MESSAGE_BYTES_MAX, VERSION};
use crate::process::Process;

pub(crate) struct Service(Arc<Process>);

pub(crate) fn service(process: Arc<Process>) -> S3ServersServer<Service> {
    S3ServersServer::new(Service(process)).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl S3Servers for Service {
    async fn call(&self, request: Request<v1::S3Message>) -> Result<Response<v1::S3Message>, Status> {
        let is_of_pool =
            |bearer: &Bearer| bearer.peer.role == PeerRole::Service && bearer.holder.as_deref() == Some(S3_POOL);
        if !request.extensions().get().is_some_and(is_of_pool) {
            return Err(Status::permission_denied("only servers of S3 make this call"));
        }
        let v1::S3Message { volume_id, version, content, data } = request.into_inner();
        if version != VERSION {
            return Err(Status::unimplemented(format!("this server does not know the version {version} of calls")));
        }
        let id = volume_id[..].try_into().ok().and_then(VolumeId::from_bytes);
        let route = id.and_then(|id| self.0.server.routes().get(&id).cloned());
        let route = route.ok_or_else(|| Status::unavailable("this server does not know the volume"))?;
        let answer = serve_here(&route, Message { content, data }).await;
        let Message { content, data } = answer.map_err(|Unanswered(cause)| Status::unavailable(cause))?;
        Ok(Response::new(v1::S3Message { content, data, ..v1::S3Message::default() }))
    }
}
