//! [`Call`]: what the server that has a connection asks of the holder, which may be itself.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc::UnboundedReceiver;
use futures::stream::BoxStream;
use holdfast_keyspace_engine::Caller;
use holdfast_wire_etcd::{Error, Method, pb};
use prost::Message;

use crate::budget::Budget;

/// The memory of a call beside its messages, once at its connection and once at the holder.
pub(crate) const CALL_BYTES: usize = 4 << 10;
/// A read that ends its holder must not end one after the other for ever.
pub(crate) const READ_ATTEMPTS_MAX: u32 = 3;
/// Much longer than a client may leave its responses unread.
pub(crate) const STREAM_WAITS_FOR_MEMORY: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(crate) struct Call {
    pub origin: Origin,
    pub operation: Operation,
    /// In protobuf: for Watch a `Resumption`, and for LeaseKeepAlive a batch. The holder only counts and returns an error.
    pub request: Result<Bytes, Error>,
    /// It goes on with a call of the client that the metrics have already.
    pub is_continuation: bool,
}

#[derive(Clone)]
pub(crate) struct Origin {
    /// Unique at the server that has the connection.
    pub connection: u64,
    /// The server that the client has connected to.
    pub member: IpAddr,
    pub caller: Caller,
    /// That of the connection, in this process.
    pub memory: Budget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Api(Method),
    /// Returns the row with the settings.
    Settings,
    /// Fails unless the keyspace answers.
    Readiness,
    /// Also fails while it is full.
    Health,
}

/// One step of a call. The first one of a stream is empty, and says that the stream has begun.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Output {
    /// Responses, each with its prefix of gRPC.
    #[prost(bytes = "bytes", tag = "1")]
    pub batch: Bytes,
    #[prost(bool, tag = "2")]
    pub is_last: bool,
    /// These are all responses to the last [`WatchRequests`].
    #[prost(bool, tag = "3")]
    pub answers_requests: bool,
    /// No watcher of the stream lacks an event up to this revision.
    #[prost(int64, optional, tag = "4")]
    pub synced_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WatchRequests {
    #[prost(message, repeated, tag = "1")]
    pub requests: Vec<pb::WatchRequest>,
    /// The server that has the connection has no memory for further watchers.
    #[prost(bool, tag = "2")]
    pub lacks_memory: bool,
}

/// Only Watch has any.
pub(crate) type Inputs = Option<UnboundedReceiver<WatchRequests>>;

/// They are not read beyond the last one or an error. Dropping them ends the call.
pub(crate) type Outputs = BoxStream<'static, Result<Output, Error>>;

impl Call {
    pub fn new(origin: Origin, operation: Operation, request: Result<Bytes, Error>) -> Call {
        Call { origin, operation, request, is_continuation: false }
    }
}

impl Operation {
    pub const RENEWAL: Operation = Operation::Api(Method::LeaseKeepAlive);

    pub fn of_name(name: &[u8]) -> Option<Operation> {
        let own = [Operation::Settings, Operation::Readiness, Operation::Health];
        Method::ALL.iter().copied().map(Operation::Api).chain(own).find(|operation| operation.name().as_bytes() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Operation::Api(method) => method.name(),
            Operation::Settings => "Settings",
            Operation::Readiness => "Readiness",
            Operation::Health => "Health",
        }
    }
}

/// Outputs that end before their last one were cut off.
pub(crate) async fn next_output(outputs: &mut Outputs) -> Result<Output, Error> {
    futures::StreamExt::next(outputs).await.unwrap_or(Err(Error::HolderLost))
}
