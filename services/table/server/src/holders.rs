//! [`StoreHolders`]: brings a call to the holder of a part of one store, which may be this server.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_service_store::Message;
use holdfast_table_parts::{Client, Holders, Unanswered};

use crate::StoreRoutes;

pub(crate) struct StoreHolders(pub StoreRoutes);

/// Hides the other parts, whose copies of the settings may be outdated.
struct FirstHolder(StoreHolders);

impl Holders for StoreHolders {
    fn call(&self, part: u8, request: Bytes) -> BoxFuture<'_, Result<Bytes, Unanswered>> {
        Box::pin(async move {
            let request_bytes = request.len();
            let answer = self.0.call(part, Message { content: request, ..Message::default() }, request_bytes).await;
            answer.map(|answer| answer.content).map_err(|cause| Unanswered(cause.0))
        })
    }

    fn parts(&self) -> Vec<u8> {
        self.0.volumes().iter().map(|volume| volume.part).collect()
    }
}

impl Holders for FirstHolder {
    fn call(&self, part: u8, request: Bytes) -> BoxFuture<'_, Result<Bytes, Unanswered>> {
        self.0.call(part, request)
    }

    fn parts(&self) -> Vec<u8> {
        vec![0]
    }
}

pub(crate) fn new_client_of_first_part(routes: &StoreRoutes) -> Result<Client> {
    Ok(Client::new(Arc::new(FirstHolder(StoreHolders(routes.clone()))), getrandom::u64()?))
}

pub(crate) fn new_client(routes: &StoreRoutes) -> Result<Client> {
    Ok(Client::new(Arc::new(StoreHolders(routes.clone())), getrandom::u64()?))
}
