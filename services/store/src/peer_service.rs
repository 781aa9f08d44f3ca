//! The service `S3Servers`, which takes the calls of the other servers of the pool. It has that name in every pool.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use holdfast_wire_api::v1::s3_servers_server::{S3Servers, S3ServersServer};
use holdfast_wire_transport::{Bearer, PeerRole};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use crate::Service;
use crate::batching::in_batches;
use crate::message::{Message, Unanswered};
use crate::peers::{MESSAGE_BYTES_MAX, VERSION};
use crate::process::Process;
use crate::store_routes::serve_here;

/// A caller that gives up does not say so. One that still waits sends its call again.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

pub(crate) struct PeerService<S: Service>(Arc<Process<S>>);

pub(crate) fn service<S: Service>(process: Arc<Process<S>>) -> S3ServersServer<PeerService<S>> {
    S3ServersServer::new(PeerService(process)).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl<S: Service> S3Servers for PeerService<S> {
    type CallStream = BoxStream<'static, Result<v1::S3Message, Status>>;

    async fn call(&self, request: Request<Streaming<v1::S3Message>>) -> Result<Response<Self::CallStream>, Status> {
        check_caller(&request, self.0.server.config.pool)?;
        let process = Arc::clone(&self.0);
        let unsent = Arc::new(Semaphore::new(S::UNSENT_BYTES_MAX));
        // Each in a task, since one that reads a page of the index blocks its thread.
        let begin = move |call| {
            let answering = tokio::spawn(answer(Arc::clone(&process), Arc::clone(&unsent), call));
            answering.map_ok(|(answer, _room)| answer).map_err(|error| Status::unavailable(error.to_string()))
        };
        // With a limit on their number, the calls for a volume without a holder would keep out all others.
        let answers = request.into_inner().map_ok(begin).try_buffer_unordered(usize::MAX);
        Ok(Response::new(in_batches(answers).boxed()))
    }

    async fn read_settings(&self, request: Request<v1::S3Message>) -> Result<Response<v1::S3Message>, Status> {
        check_caller(&request, self.0.server.config.pool)?;
        let first_part = volume_of(request.get_ref()).map_err(|Unanswered(cause)| Status::invalid_argument(cause))?;
        self.0.read_settings(first_part).await;
        Ok(Response::new(v1::S3Message { store_format: S::STORE_FORMAT, ..v1::S3Message::default() }))
    }
}

fn check_caller<T>(request: &Request<T>, pool: &str) -> Result<(), Status> {
    let is_of_pool = |bearer: &Bearer| bearer.peer.role == PeerRole::Service && bearer.holder.as_deref() == Some(pool);
    let is_allowed = request.extensions().get().is_some_and(is_of_pool);
    is_allowed.ok_or_else(|| Status::permission_denied("only servers of the same pool make this call"))
}

/// With the room that it takes until it is sent.
async fn answer<S: Service>(
    process: Arc<Process<S>>,
    unsent: Arc<Semaphore>,
    call: v1::S3Message,
) -> (v1::S3Message, Option<OwnedSemaphorePermit>) {
    let empty = v1::S3Message { number: call.number, ..v1::S3Message::default() };
    let serving = async {
        let id = volume_of(&call)?;
        let route = process.server.routes().get(&id).cloned();
        let route = route.ok_or_else(|| Unanswered("this server does not know the volume".into()))?;
        let answer =
            timeout(ANSWER_WITHIN, serve_here::<S>(&route, Message { content: call.content, data: call.data }));
        let answer = answer.await.map_err(|_| Unanswered("the volume is silent".into()))??;
        let room = unsent.try_acquire_many_owned((answer.content.len() + answer.data.len()) as u32);
        Ok((answer, room.map_err(|_| Unanswered("the connection is slower than the answers".into()))?))
    };
    match serving.await {
        Ok((Message { content, data }, room)) => (v1::S3Message { content, data, ..empty }, Some(room)),
        Err(Unanswered(cause)) => (v1::S3Message { failure: format!("no answer: {cause}"), ..empty }, None),
    }
}

fn volume_of(call: &v1::S3Message) -> Result<VolumeId, Unanswered> {
    if call.version != VERSION {
        return Err(Unanswered(format!("this server does not know the version {} of calls", call.version)));
    }
    let id = call.volume_id[..].try_into().ok().and_then(VolumeId::from_bytes);
    id.ok_or_else(|| Unanswered("the call names no volume".into()))
}
