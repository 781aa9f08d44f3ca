//! [`Tables`]: how a server holds the parts of table stores, and answers their clients.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use holdfast_service_index::Cache;
use holdfast_service_server::Attached;
use holdfast_service_store::{Entrance, Message, Peer, Service, Unanswered};
use holdfast_table_gateway::{Gateway, Resources, refuse_plain_http};
use holdfast_table_parts::Client;
use holdfast_wire_api::v1;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Request, Response};

use crate::StoreRoutes;
use crate::held::{self, Held, own_settings};
use crate::holders::new_client;

/// For the blocks of all parts that the server holds, as far as they have so many.
const INDEX_CACHE_BYTES: u64 = 512 << 20;

pub(crate) struct Tables {
    pub index_cache: Cache,
    pub moves_constantly: bool,
    resources: Arc<Resources>,
}

/// It stays when the settings change.
pub(crate) struct StoreGateway {
    pub inner: Gateway,
    client: Arc<Client>,
}

impl Tables {
    pub fn new(moves_constantly: bool) -> Tables {
        Tables { index_cache: Cache::new(INDEX_CACHE_BYTES), moves_constantly, resources: Arc::default() }
    }
}

impl StoreGateway {
    fn new(routes: &StoreRoutes) -> Result<StoreGateway> {
        let client = Arc::new(new_client(routes)?);
        Ok(StoreGateway {
            inner: Gateway::new(Arc::clone(&client), Arc::clone(&routes.process.service.resources)),
            client,
        })
    }
}

impl Service for Tables {
    const STORE_FORMAT: u32 = 1;
    /// It is what a gateway has for all its requests.
    const UNSENT_BYTES_MAX: usize = 256 << 20;

    type Held = Held;
    type Settings = v1::TableSettings;
    type Gateway = Arc<StoreGateway>;
    type Body = Full<Bytes>;

    async fn hold(routes: StoreRoutes, part: u8, attached: Attached<'_, Held>) -> Result<!> {
        held::hold(routes, part, attached).await
    }

    async fn serve(held: &Held, call: Message) -> Result<Message, Unanswered> {
        let content = held.part.serve(call.content).await.map_err(|cause| Unanswered(cause.0))?;
        Ok(Message { content, ..Message::default() })
    }

    async fn next_entrance(
        routes: &StoreRoutes,
        former: Option<&Entrance<Tables>>,
    ) -> Result<Option<Entrance<Tables>>> {
        let gateway = match former {
            Some(former) => Arc::clone(&former.gateway),
            None => Arc::new(StoreGateway::new(routes)?),
        };
        let Some(stored) = own_settings(&gateway.client, routes.volume).await? else { return Ok(None) };
        if former.is_some_and(|former| former.stored == stored) {
            return Ok(None);
        }
        Entrance::new(routes, gateway, stored).map(Some)
    }

    fn answer(
        gateway: &Arc<StoreGateway>,
        _: Peer,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<Full<Bytes>>> + Send {
        gateway.inner.answer(request)
    }

    fn refuse_plain_http() -> Response<Full<Bytes>> {
        refuse_plain_http()
    }
}
