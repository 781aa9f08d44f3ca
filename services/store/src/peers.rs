//! [`Peers`]: calls the other servers of the pool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::join_all;
use holdfast_service_names::server_address;
use holdfast_service_server::Server;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1::s3_servers_client::S3ServersClient;
use holdfast_wire_api::{channel, v1};
use holdfast_wire_transport::PeerRole;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::call_stream::CallStream;
use crate::message::{Message, Unanswered};

pub(crate) const VERSION: u32 = 1;
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// For the opening of a stream, and for settings. The calls in a stream have no limit of their own.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Longer data, in either direction, has a connection of its own, so that it delays no short call.
const SHORT_BYTES_MAX: usize = 128 << 10;

type Connection = Arc<OnceCell<Arc<CallStream>>>;

/// By the name of the holder, and whether it is for long data.
#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<(String, bool), Connection>>);

impl Peers {
    pub async fn call<T>(
        &self,
        server: &Server<T>,
        holder: &str,
        volume: VolumeId,
        message: Message,
        long_bytes: usize,
    ) -> Result<Message, Unanswered> {
        let is_long = message.data.len().max(long_bytes) > SHORT_BYTES_MAX;
        let stream = self.stream(server, holder, is_long).await?;
        let cause = match stream.call(request(volume, message)).await {
            Ok(v1::S3Message { content, data, failure, .. }) if failure.is_empty() => {
                return Ok(Message { content, data });
            }
            Ok(answer) => answer.failure,
            Err(cause) => cause,
        };
        Err(Unanswered(format!("{holder}: {cause}")))
    }

    /// Has the other servers read the settings of a store again. One that this does not reach reads them by itself.
    pub async fn announce<T>(&self, server: &Server<T>, first_part: VolumeId) -> Vec<Option<v1::S3Message>> {
        let servers = server.standby.view().borrow().servers.clone();
        let others = servers.iter().filter(|other| *other != server.standby.holder());
        join_all(others.map(|other| self.announce_to(server, other, first_part))).await
    }

    async fn announce_to<T>(&self, server: &Server<T>, other: &str, first_part: VolumeId) -> Option<v1::S3Message> {
        let mut client = self.stream(server, other, false).await.ok()?.client.clone();
        Some(client.read_settings(request(first_part, Message::default())).await.ok()?.into_inner())
    }

    /// One that has ended is replaced by a new connection, with the certificate that is valid then.
    async fn stream<T>(&self, server: &Server<T>, holder: &str, is_long: bool) -> Result<Arc<CallStream>, Unanswered> {
        let connection = {
            let mut connections = self.0.lock();
            let connection = connections.entry((holder.to_owned(), is_long)).or_default();
            if connection.get().is_some_and(|stream| stream.has_ended()) {
                *connection = Connection::default();
            }
            Arc::clone(connection)
        };
        // Boxed, since the future of every call would otherwise have room for a handshake.
        connection.get_or_try_init(|| Box::pin(self.connect(server, holder).map_ok(Arc::new))).await.cloned()
    }

    async fn connect<T>(&self, server: &Server<T>, holder: &str) -> Result<CallStream, Unanswered> {
        let servers = server.standby.view().borrow().servers.clone();
        self.0.lock().retain(|(known, _), _| known == holder || servers.contains(known));
        let address =
            server_address(server.config.pool, holder).ok_or_else(|| Unanswered("no server holds it".into()))?;
        let tls = server.config.tls().map_err(Unanswered)?;
        let channel = channel::connect_to_role(&address.to_string(), PeerRole::Service, &tls, ANSWER_WITHIN).await;
        let channel = channel.map_err(|error| Unanswered(error.to_string()))?;
        let stream = CallStream::open(S3ServersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)).await;
        stream.map_err(|status| Unanswered(format!("{holder}: {}", status.message())))
    }
}

fn request(volume: VolumeId, Message { content, data }: Message) -> v1::S3Message {
    let volume_id = Bytes::copy_from_slice(&volume.to_bytes());
    v1::S3Message { volume_id, version: VERSION, content, data, ..v1::S3Message::default() }
}
