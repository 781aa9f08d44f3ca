//! [`S3`]: how a server holds the volumes of S3 stores, and answers their clients.

use std::sync::Arc;

use anyhow::{Context, Result};
use holdfast_s3_data::{self as data, Cache, Client};
use holdfast_s3_engine::Code;
use holdfast_s3_gateway::{self as gateway, Body, DOWNLOAD_BUFFER_BYTES, Gateway, Resources, Site, refuse};
use holdfast_service_server::Attached;
use holdfast_service_store::{Entrance, Message, Peer, Service, Unanswered};
use holdfast_wire_api::v1;
use hyper::body::Incoming;
use hyper::{Request, Response};

use crate::held::Held;
use crate::holders::StoreHolders;
use crate::settings::Stored;
use crate::spelling::standard_spelling;
use crate::{StoreRoutes, holding};

/// For the blocks of all indexes that the server holds, as far as they have so many.
const INDEX_CACHE_BYTES: u64 = 384 << 20;

pub(crate) struct S3 {
    pub resources: Arc<Resources>,
    pub cache: Option<Arc<Cache>>,
    pub index_cache: holdfast_service_index::Cache,
}

pub(crate) struct SiteGateway {
    /// It stays when the settings change.
    pub inner: Arc<Gateway>,
    site: Site,
}

impl S3 {
    pub fn new(cache_bytes: u64) -> S3 {
        S3 {
            resources: Arc::default(),
            cache: (cache_bytes > 0).then(|| Arc::new(Cache::new(cache_bytes))),
            index_cache: holdfast_service_index::Cache::new(INDEX_CACHE_BYTES),
        }
    }
}

impl Service for S3 {
    const STORE_FORMAT: u32 = 2;
    /// It is what a gateway has for downloads, so only answers that nobody waits for can exceed it.
    const UNSENT_BYTES_MAX: usize = DOWNLOAD_BUFFER_BYTES;
    /// Each entry of the metadata of an object is a header.
    const HEADERS_MAX: usize = 600;

    type Held = Held;
    type Settings = v1::S3Settings;
    type Gateway = SiteGateway;
    type Body = Body;

    async fn hold(routes: StoreRoutes, part: u8, attached: Attached<'_, Held>) -> Result<!> {
        if part == 0 { holding::hold_index(routes, attached).await } else { holding::hold_data(attached).await }
    }

    async fn serve(held: &Held, Message { content, data }: Message) -> Result<Message, Unanswered> {
        let answer = held.serve(data::Message { content, data }).await.map_err(|cause| Unanswered(cause.0))?;
        Ok(Message { content: answer.content, data: answer.data })
    }

    async fn next_entrance(routes: &StoreRoutes, former: Option<&Entrance<S3>>) -> Result<Option<Entrance<S3>>> {
        let holders = Arc::new(StoreHolders { routes: routes.clone(), opening: None });
        let status = Client::status(Arc::clone(&holders) as _).await?;
        let stored = Stored::of(status.settings.as_deref())?.context("it has none")?;
        let mut volumes = routes.volumes().into_iter().filter_map(|volume| volume.route.volume());
        let site = Site {
            domain: stored.values.domain.to_ascii_lowercase(),
            host_names: stored.values.names.clone(),
            is_encrypted: volumes.all(|volume| !volume.wrapped_key.is_empty()),
            has_format_2: status.extension.is_some(),
        };
        let inner = match former {
            Some(former) if former.stored == stored && former.gateway.site == site => return Ok(None),
            Some(former) => Arc::clone(&former.gateway.inner),
            None => {
                let service = &routes.process.service;
                let cache = service.cache.clone().map(|cache| (cache, routes.volume.as_u128()));
                let client = Client::new(holders, status.state.store_id, cache);
                Arc::new(Gateway::new(client, Arc::clone(&service.resources)))
            }
        };
        Entrance::new(routes, SiteGateway { inner, site }, stored).map(Some)
    }

    async fn answer(gateway: &SiteGateway, peer: Peer, request: Request<Incoming>) -> Response<Body> {
        let peer = gateway::Peer { address: peer.address, tls_version: peer.tls_version };
        let spelling = standard_spelling().await;
        let mut response = gateway.inner.answer(&gateway.site, peer, request).await;
        response.extensions_mut().clone_from(spelling);
        response
    }

    fn refuse_plain_http() -> Response<Body> {
        refuse(Code::InvalidRequest.with("this store needs TLS: use https, and its ca.crt"))
    }
}
