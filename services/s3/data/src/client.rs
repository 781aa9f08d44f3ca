//! [`Client`]: one store, as a gateway uses it.

use std::sync::Arc;

use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::origin::Origin;
use holdfast_s3_engine::state::{GetStatus, Status};
use holdfast_s3_engine::{Call, Code, Result};
use tokio::sync::Mutex;

use crate::buffers::Share;
use crate::cache::Cache;
use crate::customer_key::CustomerKey;
use crate::download::{Download, Reader, Source};
use crate::link::{ANSWER_WITHIN, Holders, Link};
use crate::session::{Session, Use};
use crate::upload::Upload;

/// A call waits through a takeover. It fails with `ServiceUnavailable` if a volume has no holder for longer.
pub struct Client {
    pub(crate) reader: Reader,
    session: Mutex<Option<Arc<Session>>>,
    may_use_reserve: bool,
}

impl Client {
    /// `cache`: with a number that no other store in it has.
    pub fn new(holders: Arc<dyn Holders>, store_id: u128, cache: Option<(Arc<Cache>, u128)>) -> Client {
        let reader = Reader { link: Link { holders, store_id }, cache };
        Client { reader, session: Mutex::default(), may_use_reserve: false }
    }

    /// What a client needs to know before it exists.
    ///
    /// # Errors
    /// The index does not answer.
    pub async fn status(holders: Arc<dyn Holders>) -> Result<Status> {
        Link { holders, store_id: 0 }.ask(&Caller::Server, GetStatus).await
    }

    pub(crate) fn for_compaction(holders: Arc<dyn Holders>, store_id: u128) -> Client {
        Client { may_use_reserve: true, ..Client::new(holders, store_id, None) }
    }

    /// For a read, or a change that can be repeated.
    ///
    /// # Errors
    /// The index refuses the call, or does not answer.
    pub async fn ask<C: Call>(&self, origin: impl Into<Origin>, call: C) -> Result<C::Answer> {
        self.reader.link.ask(origin, call).await
    }

    /// A change that takes effect at most once.
    ///
    /// # Errors
    /// The index refuses the call. After `ServiceUnavailable` it may still take effect.
    pub async fn change<C: Call>(&self, origin: impl Into<Origin>, call: C) -> Result<C::Answer> {
        self.session().await?.change(origin, call).await
    }

    /// # Errors
    /// The index does not answer.
    pub async fn upload(&self, share: &Share, size: Option<u64>, key: Option<Arc<CustomerKey>>) -> Result<Upload> {
        Ok(Upload::new(self.session().await?, share.clone(), size, key))
    }

    /// It returns once the first bytes are read.
    ///
    /// # Errors
    /// They cannot be read. `NoSuchKey`: the content has been freed meanwhile.
    pub async fn download(&self, share: &Share, source: Source) -> Result<Download> {
        self.reader.download(share, source).await
    }

    pub(crate) async fn session(&self) -> Result<Use> {
        let entering = async {
            let mut session = self.session.lock().await;
            loop {
                if let Some(entered) = session.as_ref().and_then(Session::enter) {
                    return Ok(entered);
                }
                *session = Some(Session::open(self.reader.link.clone(), self.may_use_reserve).await?);
            }
        };
        let late = |_| Code::ServiceUnavailable.with("the index of the store does not answer");
        tokio::time::timeout(ANSWER_WITHIN, entering).await.map_err(late)?
    }
}
