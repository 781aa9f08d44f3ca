//! A blocking client of the control socket: one connection for each command.

use std::io::{self, BufRead, BufReader, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::answer::{Code, Failure};
use crate::command::CONTROL_VERSION;

/// Enough for the status of as many volumes as an agent can have, with sixteen nodes each.
pub const ANSWER_BYTES_MAX: u64 = 8 << 20;

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("cannot connect to the attach agent at {path}")]
    Unreachable { path: PathBuf, source: io::Error },
    #[error("the attach agent does not answer")]
    Silent(#[source] io::Error),
    #[error("invalid answer from the attach agent")]
    Garbled(#[source] serde_json::Error),
    #[error("the attach agent reports: {message}")]
    Refused { code: Code, message: String },
}

#[derive(Deserialize)]
struct Answer {
    result: Option<Value>,
    error: Option<Failure>,
}

/// Adds the version to the command, sends it and returns its result. `timeout` should be longer than its `wait_ms`.
pub fn call<T: DeserializeOwned>(socket: &Path, command: Value, timeout: Duration) -> Result<T, CallError> {
    read_answer(send(socket, command, timeout)?)
}

/// Like [`call`], for a command whose answer has a descriptor instead of a result.
pub fn call_for_descriptor(socket: &Path, command: Value, timeout: Duration) -> Result<OwnedFd, CallError> {
    let (stream, mut first) = (send(socket, command, timeout)?, [0]);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(&stream, &mut [IoSliceMut::new(&mut first)], &mut ancillary, RecvFlags::CMSG_CLOEXEC);
    let received = received.map_err(|error| CallError::Silent(error.into()))?;
    let descriptor = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    read_answer::<()>(first[..received.bytes].chain(&stream))?;
    descriptor.ok_or_else(|| CallError::Silent(io::Error::other("its answer lacks a descriptor")))
}

fn send(socket: &Path, mut command: Value, timeout: Duration) -> Result<UnixStream, CallError> {
    let mut stream =
        UnixStream::connect(socket).map_err(|source| CallError::Unreachable { path: socket.to_owned(), source })?;
    stream.set_read_timeout(Some(timeout)).map_err(CallError::Silent)?;
    stream.set_write_timeout(Some(timeout)).map_err(CallError::Silent)?;
    command["version"] = CONTROL_VERSION.into();
    writeln!(stream, "{command}").map_err(CallError::Silent)?;
    Ok(stream)
}

fn read_answer<T: DeserializeOwned>(stream: impl Read) -> Result<T, CallError> {
    let mut line = String::new();
    BufReader::new(stream.take(ANSWER_BYTES_MAX)).read_line(&mut line).map_err(CallError::Silent)?;
    if line.is_empty() {
        return Err(CallError::Silent(io::ErrorKind::UnexpectedEof.into()));
    }
    parse_answer(&line)
}

/// The result in one line of the agent, for clients that do their own I/O.
pub fn parse_answer<T: DeserializeOwned>(line: &str) -> Result<T, CallError> {
    let answer: Answer = serde_json::from_str(line).map_err(CallError::Garbled)?;
    match answer.error {
        Some(Failure { code, message }) => Err(CallError::Refused { code, message }),
        None => serde_json::from_value(answer.result.unwrap_or_default()).map_err(CallError::Garbled),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::status::AgentStatus;

    #[test]
    fn answers_are_parsed_and_errors_keep_their_code() {
        assert!(parse_answer::<()>(r#"{"version":1,"result":null}"#).is_ok());
        let refused = parse_answer::<()>(r#"{"version":1,"error":{"code":"in-use","message":"/dev/loop1 is in use"}}"#);
        assert_matches!(refused, Err(CallError::Refused { code: Code::InUse, .. }));
        assert_eq!(Code::InUse.to_string(), "in-use");
        assert!(
            parse_answer::<AgentStatus>(r#"{"version":1,"result":{"holder":"n","volumes":[]}}"#)
                .unwrap()
                .volumes
                .is_empty()
        );
        for line in ["", "{", r#"{"version":1,"result":{}}"#] {
            assert_matches!(parse_answer::<AgentStatus>(line), Err(CallError::Garbled(_)), "{line}");
        }
    }
}
