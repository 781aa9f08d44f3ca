//! [`Peers`]: calls the other servers of the pool.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use holdfast_s3_data::{Message, Unanswered};
use holdfast_types::id::VolumeId;
use holdfast_types::service::{S3_POOL, server_address};
use holdfast_wire_api::v1::s3_servers_client::S3ServersClient;
use holdfast_wire_api::{channel, v1};
use holdfast_wire_transport::PeerRole;
use tokio::sync::OnceCell;
use tonic::transport::Channel;

use crate::Server;

pub(crate) const VERSION: u32 = 1;
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Longer than any caller waits.
const ANSWER_WITHIN: Duration = Duration::from_secs(150);
/// Longer data has a connection of its own, so that it delays no short call.
const SHORT_BYTES_MAX: usize = 128 << 10;

type Connection = Arc<OnceCell<S3ServersClient<Channel>>>;

/// By the name of the holder, and whether it is for long data.
#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<(String, bool), Connection>>);

impl Peers {
    pub async fn call(
        &self,
        server: &Server,
        holder: &str,
        volume: VolumeId,
        message: Message,
    ) -> Result<Message, Unanswered> {
        let key = (holder.to_owned(), message.data.len() > SHORT_BYTES_MAX);
        let connection = Arc::clone(self.connections().entry(key.clone()).or_default());
        let mut client = connection.get_or_try_init(|| self.connect(server, holder)).await?.clone();
        let volume_id = Bytes::copy_from_slice(&volume.to_bytes());
        match client
            .call(v1::S3Message { volume_id, version: VERSION, content: message.content, data: message.data })
            .await
        {
            Ok(answer) => {
                let v1::S3Message { content, data, .. } = answer.into_inner();
                Ok(Message { content, data })
            }
            Err(status) => {
                // The connection has failed. The next one gets the certificate that is valid then.
                if status.source().is_some() {
                    self.connections().retain(|_, known| !Arc::ptr_eq(known, &connection));
                }
                Err(Unanswered(format!("{holder}: {}", status.message())))
            }
        }
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<(String, bool), Connection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect(&self, server: &Server, holder: &str) -> Result<S3ServersClient<Channel>, Unanswered> {
        let servers = server.standby.view().borrow().servers.clone();
        self.connections().retain(|(known, _), _| known == holder || servers.contains(known));
        let address = server_address(S3_POOL, holder).ok_or_else(|| Unanswered("no server holds it".into()))?;
        let (address, tls) = (address.to_string(), server.config.tls().map_err(Unanswered)?);
        let channel = channel::connect_to_role(&address, PeerRole::Service, &tls, ANSWER_WITHIN).await;
        let channel = channel.map_err(|error| Unanswered(error.to_string()))?;
        Ok(S3ServersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}
