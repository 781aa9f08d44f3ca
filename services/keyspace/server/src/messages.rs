//! [`Messages`]: the requests of one call, out of its body.
//!
//! gRPC and JSON differ only here and in `http`, and the bytes count against the connection while they arrive. That is why
//! this is not the server of tonic.

use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_wire_etcd::{Error, Method, REQUEST_BYTES_MAX};
use prost::Message;
use tokio::sync::Semaphore;

use crate::budget::{Budget, Charge, Priority, guarded};
use crate::client::in_time;
use crate::json;
use crate::protobuf::{GRPC_PREFIX_BYTES, decode};
use crate::session::Session;

/// Longer JSON is parsed on a thread of its own, one request of a keyspace at a time.
const SHORT_JSON_BYTES_MAX: usize = 32 << 10;
/// The memory of one value while JSON is parsed.
const JSON_VALUE_BYTES: usize = 400;
/// A batch ends with the request that reaches this length.
const BATCH_BYTES: usize = 64 << 10;

pub(crate) type RequestBody = BoxStream<'static, Result<Bytes, Error>>;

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
    memory: Budget,
    charge: Charge,
    parsing: Arc<Semaphore>,
}

impl Messages {
    pub fn new(body: RequestBody, format: Format, method: Method, session: &Session) -> Messages {
        let memory = session.memory_for(method).clone();
        let parsing = Arc::clone(&session.endpoint.parsing);
        Messages {
            body: Some(body),
            format,
            method,
            received: BytesMut::new(),
            charge: memory.charge(0),
            memory,
            parsing,
        }
    }

    /// The request of a call that has one, in protobuf.
    pub async fn into_only(mut self) -> Result<Bytes, Error> {
        let request = in_time(self.next()).await??.unwrap_or_default();
        let charge = self.memory.charge(self.charge.bytes());
        // A connection of HTTP/1.1 can be used again only if its body was read to the end.
        if self.format == Format::Json {
            in_time(self.receive()).await??;
        }
        Ok(guarded(request, charge))
    }

    /// The next request with those that have arrived too. `None`: the client sends no more. Nothing is lost if the future is
    /// dropped.
    pub async fn next_batch<T: Message + Default>(&mut self, count_max: usize) -> Result<Option<Vec<T>>, Error> {
        let Some(first) = self.next().await? else { return Ok(None) };
        let mut bytes = first.len();
        let mut requests = vec![decode(first)?];
        while requests.len() < count_max
            && bytes < BATCH_BYTES
            && let Some(request) = self.next_received()?
        {
            bytes += request.len();
            requests.push(decode(request)?);
        }
        Ok(Some(requests))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.charge.set(self.received.len());
        loop {
            let request = if self.has_long_json() {
                let parsing = Arc::clone(&self.parsing);
                let _turn = in_time(parsing.acquire()).await?;
                tokio::task::block_in_place(|| self.take_first())?
            } else {
                self.take_first()?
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
    fn next_received(&mut self) -> Result<Option<Bytes>, Error> {
        while !self.has_long_json() {
            if let Some(request) = self.take_first()? {
                return Ok(Some(request));
            }
            if self.body.is_none() || self.receive().now_or_never().transpose()?.is_none() {
                break;
            }
        }
        Ok(None)
    }

    fn request_bytes_max(&self) -> usize {
        if self.method == Method::LeaseKeepAlive { SHORT_JSON_BYTES_MAX } else { REQUEST_BYTES_MAX }
    }

    fn has_long_json(&self) -> bool {
        self.format == Format::Json && self.received.len() > SHORT_JSON_BYTES_MAX
    }

    fn take_first(&mut self) -> Result<Option<Bytes>, Error> {
        let length_before = self.received.len();
        let protobuf = match self.format {
            Format::Grpc => self.take_grpc()?,
            Format::Json => self.take_json()?,
        };
        // A short rest would keep the memory of a long request.
        if self.received.len() < length_before.div_ceil(2) {
            self.received = BytesMut::from(&self.received[..]);
        }
        Ok(protobuf)
    }

    async fn receive(&mut self) -> Result<(), Error> {
        let Some(body) = &mut self.body else { return Ok(()) };
        let Some(bytes) = body.next().await.transpose()? else {
            self.body = None;
            return Ok(());
        };
        let length = self.received.len() + bytes.len();
        let priority = if self.method.streams_requests() { Priority::High } else { Priority::of_request(length) };
        self.received.extend_from_slice(&bytes);
        self.charge.try_set_if_long(self.received.capacity(), priority)
    }

    fn take_grpc(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(mut prefix) = self.received.get(..GRPC_PREFIX_BYTES) else { return Ok(None) };
        let (is_compressed, length) = (prefix.get_u8() != 0, prefix.get_u32() as usize);
        if is_compressed {
            return Err(Error::Unsupported("requests cannot be compressed"));
        }
        if length > self.request_bytes_max() {
            return Err(Error::RequestTooLarge);
        }
        let is_complete = self.received.len() >= GRPC_PREFIX_BYTES + length;
        Ok(is_complete.then(|| self.received.split_to(GRPC_PREFIX_BYTES + length).freeze().slice(GRPC_PREFIX_BYTES..)))
    }

    fn take_json(&mut self) -> Result<Option<Bytes>, Error> {
        if self.received.len() > 2 * self.request_bytes_max() {
            return Err(Error::RequestTooLarge);
        }
        // A long request is parsed only when it may be complete, and not again with each part.
        let may_be_complete =
            !self.has_long_json() || self.body.is_none() || self.received.trim_ascii_end().ends_with(b"}");
        let Some(length) = may_be_complete.then(|| json::first_length(&self.received)).transpose()?.flatten() else {
            return Ok(None);
        };
        let separators = self.received[..length].iter().filter(|byte| b"{,".contains(byte)).count();
        let parsed_bytes = if self.has_long_json() { length + separators * JSON_VALUE_BYTES } else { 0 };
        let _parsed = self.memory.try_charge(parsed_bytes, Priority::LongResponse)?;
        let protobuf = json::to_protobuf(self.method.messages()[0], &self.received.split_to(length))?;
        if protobuf.len() > REQUEST_BYTES_MAX { Err(Error::RequestTooLarge) } else { Ok(Some(protobuf.into())) }
    }
}

pub(crate) fn cut_off(cause: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the request is cut off: {cause}"))
}
