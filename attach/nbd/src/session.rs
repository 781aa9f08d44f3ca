//! One connection, from the greeting through option negotiation and transmission to its end.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_types::block::{Completion, Error, Geometry, Operation, REQUEST_BYTES_MAX, Request, RequestId};
use holdfast_types::memory::QueueMap;

use crate::command::{self, Kind, Rejected};
use crate::export::Export;
use crate::option::{Negotiated, Next, OPTION_BYTES_MAX};
use crate::output::Output;
use crate::wire::{self, OptionHeader, PAYLOAD_BYTES_MAX, RequestHeader, chunk, command_code, handshake_flag};

/// Requests to the volume that one connection may have outstanding before it accepts no further command. One command
/// adds at most 64 (zeroes of 4 GiB in parts of 64 MiB), so the limit can be exceeded by 63.
pub const REQUESTS_MAX: usize = 1024;
/// Bytes of accepted commands and of unsent replies before the connection accepts no further command; one command can
/// exceed the limit.
pub const BYTES_MAX: usize = 64 << 20;
/// The transmission flags for the client in Linux. It sends no flushes without their flag, and none is needed.
pub const KERNEL_FLAGS: u16 = wire::transmission_flag::HAS_FLAGS
    | wire::transmission_flag::SEND_TRIM
    | wire::transmission_flag::SEND_WRITE_ZEROES;
/// The same for a device that is only read.
pub const KERNEL_FLAGS_READ_ONLY: u16 = wire::transmission_flag::HAS_FLAGS | wire::transmission_flag::READ_ONLY;
/// Maximum number of options that a client may send; normal clients need fewer than ten.
const OPTIONS_MAX: u32 = 256;
/// Buffer space for the next read from the peer: enough for many small commands.
const INPUT_BYTES: usize = 64 << 10;
/// With less free space than this, a new buffer is allocated.
const INPUT_BYTES_MIN: usize = 4 << 10;
const CLIENT_FLAGS_BYTES: usize = 4;

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The client disconnected properly, and all its commands were answered.
    Disconnected,
    /// The client aborted the negotiation.
    Aborted,
    /// The client closed the connection without a disconnect command.
    Closed,
    Violation(Violation),
}

/// Violations of the protocol by the peer, which require a hard disconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("unknown client flags {0:#010x}")]
    ClientFlags(u32),
    #[error("an option does not start with its magic number")]
    OptionMagic,
    #[error("more than {OPTIONS_MAX} options")]
    TooManyOptions,
    #[error("EXPORT_NAME requests an unknown export")]
    UnknownExport,
    #[error("a request does not start with its magic number")]
    RequestMagic,
    #[error("write too long: {0} bytes")]
    WriteTooLong(u32),
}

#[derive(Debug)]
enum State {
    ClientFlags,
    Option,
    OptionData {
        option: u32,
        length: usize,
    },
    /// The data of an option that is too long to be parsed.
    OptionSkip {
        option: u32,
        remaining: usize,
    },
    Request,
    Payload {
        command: u64,
        offset: u64,
        remaining: usize,
    },
    /// The payload of a write that is already rejected.
    PayloadSkip {
        cookie: u64,
        rejected: Rejected,
        remaining: usize,
    },
    /// No more input is read; outstanding commands are answered.
    Draining(End),
    Ended(End),
}

#[derive(Debug)]
struct Command {
    cookie: u64,
    kind: Kind,
    offset: u64,
    length: u32,
    /// The data of a read whose reply must be in one piece, in the order of the parts.
    gathered: Option<Vec<Bytes>>,
    /// Number of requests to the volume that are not completed.
    parts_open: u32,
    /// The payload of a write is not complete: more parts will follow.
    growing: bool,
    /// The error of the first part that failed.
    error: Option<Error>,
}

#[derive(Debug)]
struct Part {
    command: u64,
    /// Which part of its command, from 0.
    number: usize,
    offset: u64,
    length: u32,
}

/// The server side of one connection.
#[derive(Debug)]
pub struct Session {
    export: Export,
    negotiated: Negotiated,
    state: State,
    /// Number of options that the client has sent.
    options: u32,
    /// Bytes received and not parsed yet.
    input: BytesMut,
    output: Output,
    /// The accepted commands that are not answered.
    commands: QueueMap<u64, Command>,
    command_next: u64,
    /// The requests to the volume that are not completed, including those in `ready`, by their identifier.
    parts: QueueMap<u64, Part>,
    part_next: u64,
    /// Requests that the driver has not taken yet.
    ready: VecDeque<Request>,
    /// Sum of [`Command::memory_bytes`] over all `commands`.
    memory_bytes: usize,
}

impl Session {
    /// The greeting can be sent immediately.
    pub fn new(export: Export) -> Session {
        let mut output = Output::default();
        wire::put_greeting(output.tail());
        Session {
            export,
            negotiated: Negotiated::default(),
            state: State::ClientFlags,
            options: 0,
            input: BytesMut::new(),
            output,
            commands: QueueMap::new(),
            command_next: 0,
            parts: QueueMap::new(),
            part_next: 0,
            ready: VecDeque::new(),
            memory_bytes: 0,
        }
    }

    /// A session without negotiation, for the client in Linux: it gets the size and [`KERNEL_FLAGS`] by other means.
    pub fn transmitting(export: Export) -> Session {
        Session { state: State::Request, output: Output::default(), ..Session::new(export) }
    }

    /// Set once the connection has to be closed: nothing more is to be read, sent or executed.
    pub fn end(&self) -> Option<End> {
        match self.state {
            State::Ended(end) => Some(end),
            _ => None,
        }
    }

    /// Whether the negotiation is finished and the peer may use the export.
    pub fn is_transmitting(&self) -> bool {
        matches!(self.state, State::Request | State::Payload { .. } | State::PayloadSkip { .. })
    }

    /// Whether to read from the peer; while false, leave its bytes in the socket.
    pub fn wants_input(&self) -> bool {
        match self.state {
            State::Request => self.accepts_commands(),
            State::Draining(_) | State::Ended(_) => false,
            _ => true,
        }
    }

    /// The buffer to append the peer's bytes to, with enough spare capacity; call [`Session::on_input`] after each
    /// read.
    pub fn input(&mut self) -> &mut BytesMut {
        let missing = match self.state {
            State::Payload { remaining, .. } => {
                remaining.min(REQUEST_BYTES_MAX as usize).saturating_sub(self.input.len())
            }
            _ => 0,
        };
        let spare = self.input.capacity() - self.input.len();
        if missing > spare {
            self.input.reserve(missing);
        } else if spare < INPUT_BYTES_MIN && missing == 0 {
            self.input.reserve(INPUT_BYTES);
        }
        &mut self.input
    }

    /// Bytes were appended to [`Session::input`].
    pub fn on_input(&mut self) {
        while self.parse() {}
        self.finish_if_drained();
    }

    /// The same as `input` and `on_input`, but copies the bytes.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        self.on_input();
    }

    /// The peer has closed its side. Its complete commands are still executed; a write with an incomplete payload is
    /// dropped.
    pub fn on_end_of_input(&mut self) {
        match self.state {
            State::Draining(_) | State::Ended(_) => return,
            State::Payload { command, .. } => self.forget(command),
            _ => {}
        }
        self.state = State::Draining(End::Closed);
        self.finish_if_drained();
    }

    /// The volume has grown. The client keeps the size from the negotiation, but requests beyond it are accepted.
    pub fn on_resized(&mut self, geometry: Geometry) {
        self.export.resize(geometry);
    }

    /// The next request to the volume.
    pub fn poll_request(&mut self) -> Option<Request> {
        self.ready.pop_front()
    }

    /// The completion of a request of [`Session::poll_request`]. One for an unknown request is ignored, as after the
    /// end of the session.
    pub fn on_completion(&mut self, completion: Completion) {
        let Some(part) = self.parts.remove(&completion.id.0) else { return };
        if let Some(command) = self.commands.get_mut(&part.command) {
            command.parts_open -= 1;
            match completion.result {
                Err(error) => command.error = command.error.or(Some(error)),
                Ok(data) if command.kind == Kind::Read => {
                    if data.len() != part.length as usize {
                        command.error = command.error.or(Some(Error::Corrupt));
                    } else if let Some(gathered) = &mut command.gathered {
                        gathered[part.number] = data;
                    } else {
                        let last = command.parts_open == 0 && command.error.is_none();
                        let flags = if last { chunk::FLAG_DONE } else { 0 };
                        let length = part.length + wire::OFFSET_DATA_OVERHEAD;
                        let tail = self.output.tail();
                        wire::put_chunk(tail, flags, chunk::OFFSET_DATA, command.cookie, length);
                        tail.put_u64(part.offset);
                        self.output.put_data(data);
                    }
                }
                Ok(_) => {}
            }
            self.finish_if_done(part.command);
        }
        // The limits may now allow commands that were already received.
        self.on_input();
    }

    /// Fills `slices` with the first bytes to send; returns how many slices it filled. Zero: there is nothing to send.
    pub fn output<'a>(&'a mut self, slices: &mut [IoSlice<'a>]) -> usize {
        self.output.slices(slices)
    }

    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// This number of bytes of [`Session::output`] was sent.
    pub fn on_sent(&mut self, bytes: usize) {
        self.output.advance(bytes);
        self.on_input();
    }

    fn accepts_commands(&self) -> bool {
        self.parts.len() < REQUESTS_MAX && self.memory_bytes + self.output.len() < BYTES_MAX
    }

    /// Parses one element of the input; returns false if more bytes are needed, or if the limits allow no further
    /// command.
    fn parse(&mut self) -> bool {
        let have = self.input.len();
        match self.state {
            State::ClientFlags => have >= CLIENT_FLAGS_BYTES && self.parse_client_flags(),
            State::Option => have >= wire::OPTION_HEADER_BYTES && self.parse_option_header(),
            State::OptionData { option, length } => {
                have >= length && {
                    let data = self.input.split_to(length);
                    self.on_option(option, &data);
                    true
                }
            }
            State::OptionSkip { option, ref mut remaining } => {
                let skipped = have.min(*remaining);
                self.input.advance(skipped);
                *remaining -= skipped;
                let done = *remaining == 0;
                if done {
                    wire::put_option_reply(self.output.tail(), option, wire::reply_code::ERR_TOO_BIG, &[]);
                    self.state = State::Option;
                }
                done
            }
            State::Request => {
                have >= wire::REQUEST_HEADER_BYTES && self.accepts_commands() && self.parse_request_header()
            }
            State::Payload { command, offset, remaining } => self.parse_payload(command, offset, remaining),
            State::PayloadSkip { cookie, rejected, ref mut remaining } => {
                let skipped = have.min(*remaining);
                self.input.advance(skipped);
                *remaining -= skipped;
                let done = *remaining == 0;
                if done {
                    self.state = State::Request;
                    self.reply_rejected(cookie, rejected);
                }
                done
            }
            State::Draining(_) | State::Ended(_) => {
                self.input.clear();
                false
            }
        }
    }

    fn parse_client_flags(&mut self) -> bool {
        let flags = self.input.get_u32();
        let known = u32::from(handshake_flag::FIXED_NEWSTYLE | handshake_flag::NO_ZEROES);
        if flags & !known != 0 {
            self.violate(Violation::ClientFlags(flags));
            return false;
        }
        self.negotiated.no_zeroes = flags & u32::from(handshake_flag::NO_ZEROES) != 0;
        self.state = State::Option;
        true
    }

    fn parse_option_header(&mut self) -> bool {
        let header = OptionHeader::decode(&self.input.split_to(wire::OPTION_HEADER_BYTES));
        let Some(OptionHeader { option, length }) = header else {
            self.violate(Violation::OptionMagic);
            return false;
        };
        self.options += 1;
        if self.options > OPTIONS_MAX {
            self.violate(Violation::TooManyOptions);
            return false;
        }
        let remaining = length as usize;
        self.state = if length <= OPTION_BYTES_MAX {
            State::OptionData { option, length: remaining }
        } else if option == wire::option_code::EXPORT_NAME {
            self.violate(Violation::UnknownExport);
            return false;
        } else {
            State::OptionSkip { option, remaining }
        };
        true
    }

    fn on_option(&mut self, option: u32, data: &[u8]) {
        match self.negotiated.on_option(&self.export, option, data, self.output.tail()) {
            Next::Haggle => self.state = State::Option,
            Next::Transmit => self.state = State::Request,
            Next::Abort => self.state = State::Draining(End::Aborted),
            Next::UnknownExport => self.violate(Violation::UnknownExport),
        }
    }

    fn parse_request_header(&mut self) -> bool {
        let header = RequestHeader::decode(&self.input[..wire::REQUEST_HEADER_BYTES]);
        self.input.advance(wire::REQUEST_HEADER_BYTES);
        let Some(header) = header else {
            self.violate(Violation::RequestMagic);
            return false;
        };
        if header.command == command_code::DISC {
            self.state = State::Draining(End::Disconnected);
            return false;
        }
        let is_write = header.command == command_code::WRITE;
        if is_write && header.length > PAYLOAD_BYTES_MAX {
            self.violate(Violation::WriteTooLong(header.length));
            return false;
        }
        match command::check(&header, &self.export, self.negotiated) {
            Ok(kind) => self.start(&header, kind),
            Err(rejected) if is_write => {
                let remaining = header.length as usize;
                self.state = State::PayloadSkip { cookie: header.cookie, rejected, remaining };
            }
            Err(rejected) => self.reply_rejected(header.cookie, rejected),
        }
        true
    }

    fn start(&mut self, header: &RequestHeader, kind: Kind) {
        let id = self.command_next;
        self.command_next += 1;
        let in_one_piece = !self.negotiated.structured || header.flags & wire::command_flag::DF != 0;
        let command = Command {
            cookie: header.cookie,
            kind,
            offset: header.offset,
            length: header.length,
            gathered: (kind == Kind::Read && in_one_piece).then(Vec::new),
            parts_open: 0,
            growing: kind == Kind::Write,
            error: None,
        };
        self.memory_bytes += command.memory_bytes();
        self.commands.insert(id, command);
        if kind == Kind::Write {
            let (offset, remaining) = (header.offset, header.length as usize);
            self.state = State::Payload { command: id, offset, remaining };
            return;
        }
        let (mut offset, mut remaining) = (header.offset, u64::from(header.length));
        loop {
            let length = remaining.min(kind.part_bytes_max());
            let operation = match kind {
                Kind::Read => Operation::Read { offset, length: length as u32 },
                Kind::WriteZeroes => Operation::WriteZeroes { offset, length },
                Kind::Trim => Operation::Discard { offset, length },
                Kind::Flush => Operation::Flush,
                Kind::Write => unreachable!("the parts of a write are added with its payload"),
            };
            self.add_part(id, offset, length as u32, operation);
            offset += length;
            remaining -= length;
            if remaining == 0 {
                break;
            }
        }
    }

    fn parse_payload(&mut self, command: u64, offset: u64, remaining: usize) -> bool {
        let length = remaining.min(REQUEST_BYTES_MAX as usize);
        if self.input.len() < length {
            return false;
        }
        let data = self.input.split_to(length).freeze();
        self.add_part(command, offset, length as u32, Operation::Write { offset, data });
        let remaining = remaining - length;
        if remaining > 0 {
            self.state = State::Payload { command, offset: offset + length as u64, remaining };
        } else {
            self.state = State::Request;
            self.commands.get_mut(&command).expect("the command waits for its payload").growing = false;
            self.finish_if_done(command);
        }
        true
    }

    fn add_part(&mut self, id: u64, offset: u64, length: u32, operation: Operation) {
        let command = self.commands.get_mut(&id).expect("parts are added to existing commands only");
        let mut number = 0;
        if let Some(gathered) = &mut command.gathered {
            number = gathered.len();
            gathered.push(Bytes::new());
        }
        command.parts_open += 1;
        let part = self.part_next;
        self.part_next += 1;
        self.parts.insert(part, Part { command: id, number, offset, length });
        self.ready.push_back(Request { id: RequestId(part), operation });
    }

    fn finish_if_done(&mut self, id: u64) {
        let Some(command) = self.commands.get(&id) else { return };
        if command.parts_open > 0 || command.growing {
            return;
        }
        let command = self.commands.remove(&id).expect("the command was just found");
        self.memory_bytes -= command.memory_bytes();
        let Command { cookie, kind, offset, length, error, gathered, .. } = command;
        let tail = self.output.tail();
        match (error, self.negotiated.structured) {
            (Some(error), true) => {
                wire::put_error_chunk(tail, command::errno(error, kind), &error.to_string(), cookie);
            }
            (Some(error), false) => wire::put_simple_reply(tail, Some(command::errno(error, kind)), cookie),
            (None, structured) => match gathered {
                Some(parts) => {
                    if structured {
                        let length = length + wire::OFFSET_DATA_OVERHEAD;
                        wire::put_chunk(tail, chunk::FLAG_DONE, chunk::OFFSET_DATA, cookie, length);
                        tail.put_u64(offset);
                    } else {
                        wire::put_simple_reply(tail, None, cookie);
                    }
                    parts.into_iter().for_each(|data| self.output.put_data(data));
                }
                // The last chunk of data was the final one.
                None if kind == Kind::Read => {}
                None if structured => wire::put_chunk(tail, chunk::FLAG_DONE, chunk::NONE, cookie, 0),
                None => wire::put_simple_reply(tail, None, cookie),
            },
        }
    }

    fn reply_rejected(&mut self, cookie: u64, rejected: Rejected) {
        let Rejected { errno, message } = rejected;
        if self.negotiated.structured {
            wire::put_error_chunk(self.output.tail(), errno, message, cookie);
        } else {
            wire::put_simple_reply(self.output.tail(), Some(errno), cookie);
        }
    }

    /// Drops a command that can never be answered; the completions of its parts are ignored.
    fn forget(&mut self, id: u64) {
        if let Some(command) = self.commands.remove(&id) {
            self.memory_bytes -= command.memory_bytes();
        }
    }

    fn violate(&mut self, violation: Violation) {
        self.state = State::Ended(End::Violation(violation));
        self.input.clear();
        self.output.clear();
        self.commands.clear();
        self.parts.clear();
        self.ready.clear();
        self.memory_bytes = 0;
    }

    fn finish_if_drained(&mut self) {
        if let State::Draining(end) = self.state
            && self.parts.is_empty()
            && self.output.is_empty()
        {
            assert!(self.commands.is_empty() && self.memory_bytes == 0, "every command without open parts is answered");
            self.state = State::Ended(end);
        }
    }
}

impl Command {
    /// Bytes that the command may occupy in memory until it is answered.
    fn memory_bytes(&self) -> usize {
        match self.kind {
            Kind::Read | Kind::Write => self.length as usize,
            Kind::WriteZeroes | Kind::Trim | Kind::Flush => 0,
        }
    }
}
