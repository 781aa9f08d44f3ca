//! [`ControlConnection`]: one client of the control socket, whose protocol is in [`holdfast_attach_control`].

use std::io::{self, Read};
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use holdfast_attach_control::{CONTROL_VERSION, Code, Failure};
use holdfast_types::time::Timestamp;
use mio::net::UnixStream;
use rustix::net::SendFlags;
use serde::Serialize;

use crate::packet;

/// Longest command; an `attach` with sixteen nodes takes three thousand bytes.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest `wait_ms`; a caller that wants to wait longer sends the command again.
const WAIT_MAX: Duration = Duration::from_secs(300);

#[derive(Serialize)]
struct Answer<T> {
    version: u32,
    #[serde(flatten)]
    body: T,
}

pub(crate) fn wait_until(now: Timestamp, wait_ms: u64) -> Timestamp {
    now + Duration::from_millis(wait_ms).min(WAIT_MAX)
}

/// The connection that has sent a command. It may have ended when the answer is known.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub slot: usize,
    pub serial: u64,
}

pub(crate) struct ControlConnection {
    /// Distinguishes connections that used the same slot.
    pub serial: u64,
    /// A command is not answered yet; the next one is read after the answer.
    pub waiting: bool,
    /// Sent with the first byte of the next answer.
    pub descriptor: Option<OwnedFd>,
    stream: UnixStream,
    input: Vec<u8>,
    output: Vec<u8>,
    readable: bool,
    writable: bool,
    /// No more commands are read; the connection closes once the output is written.
    closing: bool,
    ended: bool,
}

impl ControlConnection {
    pub fn new(stream: UnixStream, serial: u64) -> ControlConnection {
        ControlConnection {
            serial,
            waiting: false,
            descriptor: None,
            stream,
            input: Vec::new(),
            output: Vec::new(),
            readable: true,
            writable: true,
            closing: false,
            ended: false,
        }
    }

    pub fn has_ended(&self) -> bool {
        self.ended
    }

    pub fn on_ready(&mut self, event: &mio::event::Event) {
        self.readable |= event.is_readable() || event.is_read_closed() || event.is_error();
        self.writable |= event.is_writable() || event.is_write_closed() || event.is_error();
    }

    pub fn answer<T: Serialize>(&mut self, result: Result<T, Failure>) {
        #[derive(Serialize)]
        #[serde(rename_all = "kebab-case")]
        enum Body<T> {
            Result(T),
            Error(Failure),
        }
        let body = match result {
            Ok(result) => Body::Result(result),
            Err(failure) => Body::Error(failure),
        };
        let answer = Answer { version: CONTROL_VERSION, body };
        serde_json::to_writer(&mut self.output, &answer)
            .expect("answers have text keys, and writing to memory succeeds");
        self.output.push(b'\n');
        self.waiting = false;
    }

    /// The next command, once the previous one is answered and that answer is written.
    pub fn next_line(&mut self) -> Option<Vec<u8>> {
        while !self.ended {
            self.write();
            if self.waiting || !self.output.is_empty() {
                return None;
            }
            if self.closing {
                self.ended = true;
                return None;
            }
            if let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let rest = self.input.split_off(end + 1);
                let mut line = std::mem::replace(&mut self.input, rest);
                line.pop();
                return Some(line);
            }
            if self.input.len() > LINE_BYTES_MAX {
                let message = format!("command too long: at most {LINE_BYTES_MAX} bytes are allowed");
                self.answer::<()>(Err(Failure { code: Code::Malformed, message }));
                self.closing = true;
                self.input = Vec::new();
                continue;
            }
            if !self.readable {
                return None;
            }
            self.read();
        }
        None
    }

    /// Writes pending answers, as far as the socket accepts them.
    pub fn write(&mut self) {
        while self.writable && !self.output.is_empty() {
            let descriptor = self.descriptor.as_ref().map(|descriptor| descriptor.as_fd());
            match packet::send_bytes(&self.stream, &self.output, descriptor.as_slice(), SendFlags::empty()) {
                Ok(sent) => {
                    self.descriptor = None;
                    self.output.drain(..sent);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.ended = true,
            }
            if self.ended {
                return;
            }
        }
    }

    fn read(&mut self) {
        let mut chunk = [0; 4096];
        match self.stream.read(&mut chunk) {
            // The peer may still read answers. Input without an end of line is not a command.
            Ok(0) => self.closing = true,
            Ok(length) => self.input.extend_from_slice(&chunk[..length]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => self.ended = true,
        }
    }
}
