//! [`Frame`]: version 2 of what servers send each other. It is protobuf behind its length (4 bytes, big-endian).
//!
//! The holder sends one output for `Start` and one for each `Next`, so a client that does not read blocks only its own calls.
//! Of a long output it sends the beginning, and keeps all until `Read` says that the other server has the memory for it.

use std::net::IpAddr;

use bytes::Bytes;
use holdfast_keyspace_engine::Caller;
use holdfast_wire_etcd::{Code, Error};
use prost::{Message, Oneof};

use crate::call::{Call, Output, WatchRequests};
use crate::greeting::{address_bytes, address_of};

#[derive(Clone, PartialEq, Message)]
pub(super) struct Frame {
    /// Zero: the frame concerns the link.
    #[prost(uint64, tag = "1")]
    pub call: u64,
    /// `None`: a heartbeat, or something of a later version.
    #[prost(oneof = "Content", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub content: Option<Content>,
}

/// The first six go to the holder, and the others come from it.
#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Content {
    #[prost(message, tag = "2")]
    Start(Start),
    #[prost(message, tag = "3")]
    Input(WatchRequests),
    #[prost(message, tag = "4")]
    Next(()),
    /// Asks for the parts of the kept output from this offset on.
    #[prost(uint64, tag = "5")]
    Read(u64),
    #[prost(message, tag = "6")]
    Cancel(()),
    #[prost(message, tag = "7")]
    Report(Report),
    #[prost(message, tag = "8")]
    Hello(Hello),
    #[prost(message, tag = "9")]
    Answer(Answer),
    #[prost(bytes, tag = "10")]
    Part(Bytes),
    #[prost(message, tag = "11")]
    Failure(Failure),
    /// The holder hands the keyspace over. Further calls have to wait for its successor.
    #[prost(message, tag = "12")]
    Draining(()),
}

/// The first frame of the holder.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Hello {
    /// The link ends when they no longer admit the same clients.
    #[prost(bytes = "bytes", tag = "1")]
    pub settings: Bytes,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

/// A [`Call`].
#[derive(Clone, PartialEq, Message)]
pub(super) struct Start {
    #[prost(bytes = "bytes", tag = "1")]
    pub operation: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub request: Bytes,
    #[prost(message, optional, tag = "3")]
    pub refusal: Option<Failure>,
    #[prost(bool, tag = "4")]
    pub is_continuation: bool,
    #[prost(uint64, tag = "5")]
    pub connection: u64,
    #[prost(bytes = "vec", tag = "6")]
    member: Vec<u8>,
    /// That of the token, or without one that of the certificate.
    #[prost(string, optional, tag = "7")]
    user: Option<String>,
    /// That of the token. One without a user is invalid.
    #[prost(uint64, optional, tag = "8")]
    auth_revision: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Answer {
    #[prost(message, required, tag = "1")]
    pub output: Output,
    /// The length of the whole batch, if the holder keeps it.
    #[prost(uint64, optional, tag = "2")]
    pub kept_bytes: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Failure {
    #[prost(uint32, tag = "1")]
    code: u32,
    #[prost(string, tag = "2")]
    text: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Report {
    #[prost(uint64, tag = "1")]
    pub connections: u64,
    /// Since the last report.
    #[prost(uint64, tag = "2")]
    pub refused_connections: u64,
}

impl Start {
    pub fn member_address(&self) -> Option<IpAddr> {
        address_of(&self.member)
    }

    pub fn caller(&self) -> Caller {
        match (self.user.clone(), self.auth_revision) {
            (None, None) => Caller::Anonymous,
            (Some(user), None) => Caller::Certificate(user),
            (Some(user), Some(auth_revision)) => Caller::Token { user, auth_revision },
            (None, Some(_)) => Caller::InvalidToken,
        }
    }
}

impl From<Call> for Start {
    fn from(Call { origin, operation, request, is_continuation }: Call) -> Start {
        let (user, auth_revision) = match origin.caller {
            Caller::Anonymous | Caller::Server => (None, None),
            Caller::Certificate(user) => (Some(user), None),
            Caller::Token { user, auth_revision } => (Some(user), Some(auth_revision)),
            Caller::InvalidToken => (None, Some(0)),
        };
        Start {
            operation: operation.name().into(),
            refusal: request.as_ref().err().map(Failure::from),
            request: request.unwrap_or_default(),
            is_continuation,
            connection: origin.connection,
            member: address_bytes(origin.member).to_vec(),
            user,
            auth_revision,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Failure {
        Failure { code: error.code() as u32, text: error.to_string() }
    }
}

impl From<Failure> for Error {
    fn from(Failure { code, text }: Failure) -> Error {
        Error::Relayed { code: Code::of_number(code), text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::call::{Operation, Origin};

    #[test]
    fn every_caller_arrives_as_it_is_and_none_as_the_server() {
        let arriving = |caller| {
            let origin = Origin { connection: 1, member: [10, 0, 0, 1].into(), caller, memory: Budget::new(0) };
            let call = Call { origin, operation: Operation::Health, request: Ok(Bytes::new()), is_continuation: false };
            Start::decode(&Start::from(call).encode_to_vec()[..]).unwrap().caller()
        };
        let token = Caller::Token { user: "root".into(), auth_revision: 0 };
        for caller in [Caller::Anonymous, Caller::InvalidToken, Caller::Certificate(String::new()), token] {
            assert_eq!(arriving(caller.clone()), caller);
        }
        assert_eq!(arriving(Caller::Server), Caller::Anonymous);
    }

    /// Servers of the next version have to read these. The bytes follow from the tags above by the encoding of protobuf.
    #[test]
    fn the_frames_have_the_released_format() {
        let failure = Failure { code: 14, text: "x".into() };
        let start = Start {
            operation: "o".into(),
            request: "r".into(),
            refusal: Some(failure.clone()),
            is_continuation: true,
            connection: 2,
            member: vec![3],
            user: Some("u".into()),
            auth_revision: Some(4),
        };
        for (content, expected) in [
            (Content::Start(start), "12190a016f1201721a05080e120178200128023201033a01754004"),
            (Content::Input(WatchRequests::default()), "1a00"),
            (Content::Next(()), "2200"),
            (Content::Read(5), "2805"),
            (Content::Cancel(()), "3200"),
            (Content::Report(Report { connections: 6, refused_connections: 7 }), "3a0408061007"),
            (Content::Hello(Hello { settings: "s".into(), epoch: 8 }), "42050a01731008"),
            (Content::Answer(Answer { output: Output::default(), kept_bytes: Some(9) }), "4a040a001009"),
            (Content::Part("p".into()), "520170"),
            (Content::Failure(failure), "5a05080e120178"),
            (Content::Draining(()), "6200"),
        ] {
            let bytes = Frame { call: 1, content: Some(content) }.encode_to_vec();
            assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), format!("0801{expected}"));
        }
    }
}
