//! [`Messages`]: the requests of one call, out of its body.
//!
//! gRPC and JSON differ only here and in `http`, and the bytes count against the keyspace while they arrive. That is why
//! this is not the server of tonic.

use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_wire_etcd::{Error, Method, REQUEST_BYTES_MAX};
use prost::Message;
use tokio::sync::Semaphore;

use crate::budget::Charge;
use crate::client::in_time;
use crate::json;
use crate::keyspace::Keyspace;

/// Whether the message is compressed (1), and its length (4).
pub(crate) const GRPC_PREFIX_BYTES: usize = 5;
/// A request up to this length is taken even while others have used up the budget, so that leases can still be renewed.
const SHORT_BYTES_MAX: usize = 4096;
/// Longer JSON is parsed on a thread of its own, one request of a keyspace at a time.
const SHORT_JSON_BYTES_MAX: usize = 32 << 10;

pub(crate) type RequestBody = BoxStream<'static, anyhow::Result<Bytes>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
}

pub(crate) struct Messages {
    /// `None` after its end.
    body: Option<RequestBody>,
    format: Format,
    method: Method,
    received: BytesMut,
    charge: Charge,
    parsing: Arc<Semaphore>,
}

impl Messages {
    pub fn new(body: RequestBody, format: Format, method: Method, keyspace: &Keyspace) -> Messages {
        let (charge, parsing) = (keyspace.request_bytes.charge(0), Arc::clone(&keyspace.parsing));
        Messages { body: Some(body), format, method, received: BytesMut::new(), charge, parsing }
    }

    /// The request of a call that has one. It counts for as long as this lives.
    pub async fn only<T: Message + Default>(&mut self) -> Result<T, Error> {
        let request = in_time(self.next()).await??;
        // A connection of HTTP/1.1 can be used again only if its body was read to the end.
        if self.format == Format::Json {
            in_time(self.receive()).await??;
        }
        Ok(request.unwrap_or_default())
    }

    /// `None`: the client sends no more. Nothing is lost if the future is dropped.
    pub async fn next<T: Message + Default>(&mut self) -> Result<Option<T>, Error> {
        self.charge.set(self.received.len());
        loop {
            let request = if self.has_long_json() {
                let parsing = Arc::clone(&self.parsing);
                let _turn = in_time(parsing.acquire()).await?;
                tokio::task::block_in_place(|| self.decode_first())?
            } else {
                self.decode_first()?
            };
            if let Some(request) = request {
                return Ok(Some(request));
            }
            if self.body.is_none() {
                let is_clean = self.received.trim_ascii().is_empty();
                return if is_clean { Ok(None) } else { Err(Error::Invalid("the request is cut off".into())) };
            }
            if self.received.trim_ascii().is_empty() {
                self.receive().await?;
            } else {
                in_time(self.receive()).await??;
            }
        }
    }

    /// The next request, if it has arrived and takes no time.
    pub fn next_received<T: Message + Default>(&mut self) -> Result<Option<T>, Error> {
        while !self.has_long_json() {
            if let Some(request) = self.decode_first()? {
                return Ok(Some(request));
            }
            if self.body.is_none() || self.receive().now_or_never().transpose()?.is_none() {
                break;
            }
        }
        Ok(None)
    }

    fn has_long_json(&self) -> bool {
        self.format == Format::Json && self.received.len() > SHORT_JSON_BYTES_MAX
    }

    fn decode_first<T: Message + Default>(&mut self) -> Result<Option<T>, Error> {
        let protobuf = match self.format {
            Format::Grpc => self.take_grpc()?,
            Format::Json => self.take_json()?,
        };
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        protobuf
            .map(T::decode)
            .transpose()
            .map_err(|error| Error::Invalid(format!("the request is not valid: {:.200}", error.to_string())))
    }

    async fn receive(&mut self) -> Result<(), Error> {
        let Some(body) = &mut self.body else { return Ok(()) };
        match body.next().await {
            None => self.body = None,
            Some(Err(error)) => return Err(Error::Invalid(format!("the request is cut off: {error}"))),
            Some(Ok(bytes)) => {
                self.received.extend_from_slice(&bytes);
                let is_short = self.received.len() <= SHORT_BYTES_MAX
                    || self.method == Method::LeaseKeepAlive && self.received.len() - bytes.len() <= SHORT_BYTES_MAX;
                if !self.charge.set(self.received.len()) && !is_short {
                    return Err(Error::TooManyRequests);
                }
            }
        }
        Ok(())
    }

    fn take_grpc(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(mut prefix) = self.received.get(..GRPC_PREFIX_BYTES) else { return Ok(None) };
        let (is_compressed, length) = (prefix.get_u8() != 0, prefix.get_u32() as usize);
        if is_compressed {
            return Err(Error::Unsupported("requests cannot be compressed"));
        }
        if length > REQUEST_BYTES_MAX {
            return Err(Error::RequestTooLarge);
        }
        let is_complete = self.received.len() >= GRPC_PREFIX_BYTES + length;
        Ok(is_complete.then(|| self.received.split_to(GRPC_PREFIX_BYTES + length).freeze().slice(GRPC_PREFIX_BYTES..)))
    }

    fn take_json(&mut self) -> Result<Option<Bytes>, Error> {
        if self.received.len() > 2 * REQUEST_BYTES_MAX {
            return Err(Error::RequestTooLarge);
        }
        // A long request is parsed only when it may be complete, and not again with each part.
        let may_be_complete =
            self.received.len() < 4096 || self.body.is_none() || self.received.trim_ascii_end().ends_with(b"}");
        let Some(length) = may_be_complete.then(|| json::first_length(&self.received)).transpose()?.flatten() else {
            return Ok(None);
        };
        let protobuf = json::to_protobuf(self.method.messages()[0], &self.received.split_to(length))?;
        if protobuf.len() > REQUEST_BYTES_MAX { Err(Error::RequestTooLarge) } else { Ok(Some(protobuf.into())) }
    }
}
