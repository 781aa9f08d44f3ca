//! Consensus messages as bytes: a header (`meta`) and the data of their entries (`payload`).
//!
//! A frame has space for a short meta and a long payload. So the header of an append's only entry is part of meta, and
//! its data is the payload, shared without a copy. Several entries have to be joined by a copy anyway: both their
//! headers and their data are payload. They are joined once for all followers.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_storage_node_consensus::{APPEND_ENTRIES_MAX, AppendResult, Body, Entry, Message, MessageBody, Shortage};
use holdfast_types::fields::{Reader, put_position};
use holdfast_types::id::GroupId;
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::memory::Arena;
use holdfast_types::support::SupportEpoch;

use crate::codec::{DecodeError, ENTRY_FIXED_BYTES, LogCommand, entry, put_entry_header};

const VOTE: u8 = 1;
const VOTE_REPLY: u8 = 2;
const APPEND: u8 = 3;
const APPEND_REPLY: u8 = 4;
const TRANSFER_NOW: u8 = 5;
const RECALL: u8 = 6;
const RECALLED: u8 = 7;
const ABSTENTION: u8 = 8;
const TRANSFER_REQUEST: u8 = 9;
const CONFIRM_VOTE: u8 = 10;
const VOTE_CONFIRMED: u8 = 11;
const DOUBTFUL_VOTE: u8 = 12;

const SUBMITTED: u8 = 0;
const MISMATCH: u8 = 1;
const PASSING_FULL: u8 = 2;
const DATA_FULL: u8 = 3;

/// The largest header of one entry in bytes; more than any state machine needs.
const ENTRY_HEADER_BYTES_MAX: usize = 64 << 10;

/// The entries `(previous, last]` that the leader of a term sends in one append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedEntries {
    pub term: Term,
    pub previous: LogIndex,
    pub last: LogIndex,
}

/// Reads which entries a message has without decoding them; `None` if it is no append, or an empty one.
pub fn appended_entries(meta: &Bytes) -> Option<AppendedEntries> {
    let mut reader = Reader::new("consensus message", meta);
    reader.u8("kind").ok().filter(|kind| *kind == APPEND)?;
    let term = Term(reader.u64("term").ok()?);
    let previous = reader.position("previous").ok()?.index;
    reader.u64("commit").and_then(|_| reader.u64("round")).ok()?;
    let count = reader.u32("entries").ok().filter(|count| *count > 0)?;
    Some(AppendedEntries { term, previous, last: LogIndex(previous.0.checked_add(u64::from(count))?) })
}

fn payload_of(entry: &Entry<LogCommand>) -> &Bytes {
    static EMPTY: Bytes = Bytes::new();
    match &entry.body {
        Body::Command(command) => &command.payload,
        Body::Noop | Body::Configuration(_) => &EMPTY,
    }
}

fn put_header(out: &mut BytesMut, entry: &Entry<LogCommand>) {
    let length_at = out.len();
    out.put_u32_le(0);
    put_entry_header(out, entry);
    let length = (out.len() - length_at - 4) as u32;
    out[length_at..][..4].copy_from_slice(&length.to_le_bytes());
}

/// Encodes the messages of the groups of one shard.
#[derive(Debug, Default)]
pub struct Encoder {
    metas: Arena,
    joined: Joined,
}

/// The payloads that were made of several entries: their group, the position of the last entry, and their number. Two logs
/// of a group with the same entry have the same ones before it.
type Joined = Vec<((GroupId, Position, usize), Bytes)>;

impl Encoder {
    /// Returns meta and payload.
    pub fn encode(&mut self, group: GroupId, message: &Message<LogCommand>) -> (Bytes, Bytes) {
        encode_to(self.metas.take(128), message, |entries, last| {
            let key = (group, last, entries.len());
            let known = self.joined.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
                self.joined.push((key, join(entries)));
                self.joined.len() - 1
            });
            self.joined[known].1.clone()
        })
    }

    /// Frees the payloads that were kept for further followers.
    pub fn release_payloads(&mut self) {
        self.joined.clear();
    }
}

/// Returns meta and payload of a single message.
pub fn encode(message: &Message<LogCommand>) -> (Bytes, Bytes) {
    encode_to(BytesMut::new(), message, |entries, _| join(entries))
}

/// `joined` returns the payload of several entries, of which it also gets the last position.
fn encode_to(
    mut out: BytesMut,
    message: &Message<LogCommand>,
    joined: impl FnOnce(&[Entry<LogCommand>], Position) -> Bytes,
) -> (Bytes, Bytes) {
    let mut payload = Bytes::new();
    let kind = match &message.body {
        MessageBody::Vote { .. } => VOTE,
        MessageBody::VoteReply { .. } => VOTE_REPLY,
        MessageBody::Abstention { .. } => ABSTENTION,
        MessageBody::DoubtfulVote { .. } => DOUBTFUL_VOTE,
        MessageBody::Append { .. } => APPEND,
        MessageBody::AppendReply { .. } => APPEND_REPLY,
        MessageBody::TransferNow => TRANSFER_NOW,
        MessageBody::TransferRequest => TRANSFER_REQUEST,
        MessageBody::ConfirmVote => CONFIRM_VOTE,
        MessageBody::VoteConfirmed => VOTE_CONFIRMED,
        MessageBody::Recall { .. } => RECALL,
        MessageBody::Recalled { .. } => RECALLED,
    };
    out.put_u8(kind);
    out.put_u64_le(message.term.0);
    match &message.body {
        MessageBody::Vote { pre, last, transfer } => {
            out.put_u8(u8::from(*pre));
            out.put_u8(u8::from(*transfer));
            put_position(&mut out, *last);
        }
        MessageBody::VoteReply { pre, granted } => {
            out.put_u8(u8::from(*pre));
            out.put_u8(u8::from(*granted));
        }
        MessageBody::Append { previous, commit, entries, round } => {
            put_position(&mut out, *previous);
            out.put_u64_le(commit.0);
            out.put_u64_le(*round);
            payload = put_entries(&mut out, entries, joined);
        }
        MessageBody::AppendReply { result, flushed, round, support } => {
            put_append_result(&mut out, *result);
            out.put_u64_le(flushed.0);
            out.put_u64_le(*round);
            out.put_u64_le(support.boot);
            out.put_u64_le(support.count);
        }
        MessageBody::Abstention { pre } | MessageBody::DoubtfulVote { pre } => out.put_u8(u8::from(*pre)),
        MessageBody::TransferNow
        | MessageBody::TransferRequest
        | MessageBody::ConfirmVote
        | MessageBody::VoteConfirmed => {}
        MessageBody::Recall { at, held } => {
            put_position(&mut out, *at);
            out.put_u8(u8::from(*held));
        }
        MessageBody::Recalled { at, previous, entries } => {
            put_position(&mut out, *at);
            put_position(&mut out, *previous);
            payload = put_entries(&mut out, entries, joined);
        }
    }
    (out.freeze(), payload)
}

fn put_append_result(out: &mut BytesMut, result: AppendResult) {
    match result {
        AppendResult::Submitted(index) => {
            out.put_u8(SUBMITTED);
            out.put_u64_le(index.0);
        }
        AppendResult::Mismatch { rejected, hint } => {
            out.put_u8(MISMATCH);
            out.put_u64_le(rejected.0);
            put_position(out, hint);
        }
        AppendResult::Full { last, of } => {
            out.put_u8(if of == Shortage::Passing { PASSING_FULL } else { DATA_FULL });
            out.put_u64_le(last.0);
        }
    }
}

/// Appends the number of entries, and for a single entry its header. Returns the payload.
fn put_entries(
    out: &mut BytesMut,
    entries: &[Entry<LogCommand>],
    joined: impl FnOnce(&[Entry<LogCommand>], Position) -> Bytes,
) -> Bytes {
    out.put_u32_le(entries.len() as u32);
    match entries {
        [] => Bytes::new(),
        [entry] => {
            put_header(out, entry);
            payload_of(entry).clone()
        }
        [.., last] => joined(entries, last.position),
    }
}

fn join(entries: &[Entry<LogCommand>]) -> Bytes {
    let bytes = |entry: &Entry<LogCommand>| match &entry.body {
        Body::Command(command) => 4 + ENTRY_FIXED_BYTES + command.header.len() + 4 + command.payload.len(),
        Body::Noop | Body::Configuration(_) => 128,
    };
    let mut joined = BytesMut::with_capacity(entries.iter().map(bytes).sum());
    for entry in entries {
        put_header(&mut joined, entry);
        joined.put_u32_le(payload_of(entry).len() as u32);
        joined.put_slice(payload_of(entry));
    }
    joined.freeze()
}

/// Reads the entries that [`put_entries`] wrote; the first one directly follows `previous`.
fn read_entries(
    reader: &mut Reader<'_>,
    meta: &Bytes,
    payload: &Bytes,
    previous: LogIndex,
) -> Result<Vec<Entry<LogCommand>>, DecodeError> {
    let count = reader.length("entries", APPEND_ENTRIES_MAX)?;
    if previous.0.checked_add(count as u64).is_none() {
        return Err(DecodeError::Bound { what: "log index", value: previous.0, max: u64::MAX - count as u64 });
    }
    let mut entries = Vec::with_capacity(count);
    if count == 1 {
        let header_length = reader.length("header", ENTRY_HEADER_BYTES_MAX)?;
        let header = meta.slice_ref(reader.bytes("header", header_length)?);
        entries.push(entry(previous.next(), &header, payload.clone())?);
    } else {
        let mut joined = Reader::new("entries of a message", payload);
        for index in (previous.0 + 1..).take(count) {
            let header_length = joined.length("header", ENTRY_HEADER_BYTES_MAX)?;
            let header = payload.slice_ref(joined.bytes("header", header_length)?);
            let length = joined.u32("data")? as usize;
            let data = payload.slice_ref(joined.bytes("data", length)?);
            entries.push(entry(LogIndex(index), &header, data)?);
        }
        joined.end()?;
    }
    Ok(entries)
}

/// The bytes are not a valid message. Any input is safe: every length is checked against its bound before memory is
/// allocated.
pub fn decode(meta: &Bytes, payload: &Bytes) -> Result<Message<LogCommand>, DecodeError> {
    let mut reader = Reader::new("consensus message", meta);
    let kind = reader.u8("kind")?;
    let term = Term(reader.u64("term")?);
    let body = match kind {
        VOTE => MessageBody::Vote {
            pre: reader.flag("pre")?,
            transfer: reader.flag("transfer")?,
            last: reader.position("last")?,
        },
        VOTE_REPLY => MessageBody::VoteReply { pre: reader.flag("pre")?, granted: reader.flag("granted")? },
        APPEND => {
            let previous = reader.position("previous")?;
            let commit = LogIndex(reader.u64("commit")?);
            let round = reader.u64("round")?;
            let entries = read_entries(&mut reader, meta, payload, previous.index)?;
            MessageBody::Append { previous, commit, entries, round }
        }
        APPEND_REPLY => {
            let result = match reader.u8("result")? {
                SUBMITTED => AppendResult::Submitted(LogIndex(reader.u64("submitted")?)),
                MISMATCH => AppendResult::Mismatch {
                    rejected: LogIndex(reader.u64("rejected")?),
                    hint: reader.position("hint")?,
                },
                PASSING_FULL => AppendResult::Full { last: LogIndex(reader.u64("last")?), of: Shortage::Passing },
                DATA_FULL => AppendResult::Full { last: LogIndex(reader.u64("last")?), of: Shortage::Data },
                found => return Err(DecodeError::Kind { what: "append result", found }),
            };
            let flushed = LogIndex(reader.u64("flushed")?);
            let round = reader.u64("round")?;
            let support = SupportEpoch { boot: reader.u64("support.boot")?, count: reader.u64("support.count")? };
            MessageBody::AppendReply { result, flushed, round, support }
        }
        ABSTENTION => MessageBody::Abstention { pre: reader.flag("pre")? },
        DOUBTFUL_VOTE => MessageBody::DoubtfulVote { pre: reader.flag("pre")? },
        TRANSFER_NOW => MessageBody::TransferNow,
        TRANSFER_REQUEST => MessageBody::TransferRequest,
        CONFIRM_VOTE => MessageBody::ConfirmVote,
        VOTE_CONFIRMED => MessageBody::VoteConfirmed,
        RECALL => MessageBody::Recall { at: reader.position("at")?, held: reader.flag("held")? },
        RECALLED => {
            let at = reader.position("at")?;
            let previous = reader.position("previous")?;
            let entries = read_entries(&mut reader, meta, payload, previous.index)?;
            MessageBody::Recalled { at, previous, entries }
        }
        found => return Err(DecodeError::Kind { what: "consensus message", found }),
    };
    reader.end()?;
    if !matches!(kind, APPEND | RECALLED) && !payload.is_empty() {
        return Err(DecodeError::Long { what: "payload of a consensus message", extra: payload.len() });
    }
    Ok(Message { term, body })
}

#[cfg(test)]
mod tests {
    use holdfast_types::id::VolumeId;

    use super::*;

    fn messages() -> Vec<Message<LogCommand>> {
        let position = Position { term: Term(2), index: LogIndex(8) };
        let write = |index: u64, data: &'static [u8]| Entry {
            position: Position { term: Term(3), index: LogIndex(index) },
            body: Body::Command(LogCommand { header: Bytes::from_static(b"h"), payload: Bytes::from_static(data) }),
        };
        let append = |entries| MessageBody::Append { previous: position, commit: LogIndex(7), entries, round: 4 };
        let support = SupportEpoch { boot: 5, count: 6 };
        let reply = |result| MessageBody::AppendReply { result, flushed: LogIndex(3), round: 1, support };
        [
            MessageBody::Vote { pre: true, last: position, transfer: false },
            MessageBody::VoteReply { pre: false, granted: true },
            MessageBody::Abstention { pre: true },
            MessageBody::DoubtfulVote { pre: false },
            append(vec![]),
            append(vec![write(9, b"one")]),
            append(vec![write(9, b"one"), write(10, b""), write(11, b"three")]),
            reply(AppendResult::Submitted(LogIndex(9))),
            reply(AppendResult::Mismatch { rejected: LogIndex(9), hint: position }),
            reply(AppendResult::Full { last: LogIndex(2), of: Shortage::Passing }),
            reply(AppendResult::Full { last: LogIndex(2), of: Shortage::Data }),
            MessageBody::TransferNow,
            MessageBody::TransferRequest,
            MessageBody::ConfirmVote,
            MessageBody::VoteConfirmed,
            MessageBody::Recall { at: position, held: true },
            MessageBody::Recalled { at: position, previous: position, entries: vec![write(9, b"one"), write(10, b"")] },
        ]
        .map(|body| Message { term: Term(3), body })
        .into()
    }

    #[test]
    fn every_message_round_trips() {
        for message in messages() {
            let (meta, payload) = encode(&message);
            assert_eq!(decode(&meta, &payload), Ok(message));
        }
    }

    #[test]
    fn two_groups_with_the_same_positions_each_send_their_own_entries() {
        let mut encoder = Encoder::default();
        for (shard, data) in [(0, "first"), (1, "second")] {
            let entries = [1, 2].map(|index| Entry {
                position: Position { term: Term(3), index: LogIndex(index) },
                body: Body::Command(LogCommand { header: Bytes::from_static(b"h"), payload: data.into() }),
            });
            let previous = Position::default();
            let body = MessageBody::Append { previous, commit: LogIndex(0), entries: entries.into(), round: 4 };
            let message = Message { term: Term(3), body };
            let (meta, payload) =
                encoder.encode(GroupId { volume: VolumeId::from_bytes([7; _]).unwrap(), shard }, &message);
            assert_eq!(decode(&meta, &payload), Ok(message));
        }
    }

    /// A frame has space for 256 KiB of meta and 4 MiB + 64 KiB of payload.
    #[test]
    fn the_longest_append_fits_a_frame() {
        let command = LogCommand { header: Bytes::from(vec![7; 200]), payload: Bytes::new() };
        let entries = (1..=APPEND_ENTRIES_MAX as u64).map(|index| Entry {
            position: Position { term: Term(3), index: LogIndex(index) },
            body: Body::Command(command.clone()),
        });
        let previous = Position::default();
        let body = MessageBody::Append { previous, commit: LogIndex(0), entries: entries.collect(), round: 4 };
        let message = Message { term: Term(3), body };
        let (meta, payload) = encode(&message);
        assert!(meta.len() < 128 && payload.len() < 2 << 20, "{} and {} bytes", meta.len(), payload.len());
        assert_eq!(decode(&meta, &payload), Ok(message));
    }

    #[test]
    fn no_truncation_or_flipped_byte_causes_a_panic() {
        for message in messages() {
            let (meta, payload) = encode(&message);
            for length in 0..meta.len() {
                assert!(decode(&meta.slice(..length), &payload).is_err(), "{message:?} cut to {length}");
            }
            for at in 0..meta.len() {
                let mut hostile = meta.to_vec();
                hostile[at] ^= 0xff;
                let _ = decode(&hostile.into(), &payload);
            }
            let longer: Bytes = [&payload, b"x".as_slice()].concat().into();
            // The payload of a single entry is all data; the state machine checks its length.
            let single = matches!(&message.body, MessageBody::Append { entries, .. } if entries.len() == 1);
            assert_eq!(decode(&meta, &longer).is_ok(), single, "{message:?}");
            for length in 0..payload.len() {
                assert_eq!(decode(&meta, &payload.slice(..length)).is_ok(), single, "{message:?} cut to {length}");
            }
        }
    }
}
