//! The encoding of log entries and of the state beside them, on disk and on the wire.
//!
//! All integers are little-endian. An entry is a header (its kind and command) and a payload (the volume's data), so
//! that data is passed by reference and never encoded again. Drawn in `docs/internals/formats/replica.md`.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_storage_node_consensus::{Body, Configuration, Entry, HardState, Member, Role};
use holdfast_types::fields::{FieldError, Reader, put_position};
use holdfast_types::id::{ID_BYTES, NodeId, ReplicaId};
use holdfast_types::log::{LogIndex, Position, Term};

/// The layout version of entry headers and hard states, and of group states whose configuration has entry version 1.
const VERSION: u8 = 1;
/// The layout version of group states whose configuration has a higher entry version and stores it.
const VERSION_WITH_ENTRIES: u8 = 2;
/// The largest number of members that a decoder accepts; no valid configuration has as many.
pub(crate) const MEMBERS_MAX: usize = 32;

/// Layout version, kind and term, with which the header of each entry begins.
pub(crate) const ENTRY_FIXED_BYTES: usize = 1 + 1 + 8;

const KIND_NOOP: u8 = 0;
const KIND_COMMAND: u8 = 1;
const KIND_CONFIGURATION: u8 = 2;
/// A configuration that allows newer entries. Builds that cannot read those entries are not members then and never get
/// one.
const KIND_VERSIONED_CONFIGURATION: u8 = 3;

/// A command as the log contains it: the state machine's own header and the data that belongs to it. Clones share the
/// bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCommand {
    pub header: Bytes,
    pub payload: Bytes,
}

impl holdfast_storage_node_consensus::Command for LogCommand {
    fn size_bytes(&self) -> usize {
        self.header.len() + self.payload.len()
    }
}

/// Why stored or received bytes cannot be decoded. Stored bytes passed their checksum, so a newer or broken build wrote
/// them, and the replica must stop rather than skip them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("{what} ends {missing} bytes early")]
    Short { what: &'static str, missing: usize },
    #[error("{what} has {extra} bytes too many")]
    Long { what: &'static str, extra: usize },
    #[error("{what} has layout version {found}, which this build does not know")]
    Version { what: &'static str, found: u8 },
    #[error("{what} has the unknown kind {found}")]
    Kind { what: &'static str, found: u8 },
    #[error("{what} is out of bounds: {value} > {max}")]
    Bound { what: &'static str, value: u64, max: u64 },
    #[error(transparent)]
    Field(#[from] FieldError),
}

fn read_version(reader: &mut Reader<'_>, what: &'static str) -> Result<(), DecodeError> {
    match reader.u8("version")? {
        VERSION => Ok(()),
        found => Err(DecodeError::Version { what, found }),
    }
}

fn put_members(out: &mut BytesMut, members: &[Member]) {
    out.put_u32_le(members.len() as u32);
    for member in members {
        out.put_slice(&member.replica.to_bytes());
        out.put_slice(&member.node.to_bytes());
        out.put_u8(match member.role {
            Role::Voter => 0,
            Role::Learner => 1,
            Role::Witness => 2,
        });
    }
}

fn members(reader: &mut Reader<'_>) -> Result<Vec<Member>, DecodeError> {
    let count = reader.length("members", MEMBERS_MAX)?;
    let mut members = Vec::with_capacity(count);
    for _ in 0..count {
        let replica = reader.id("replica", ReplicaId::from_bytes)?;
        let node = reader.id("node", NodeId::from_bytes)?;
        let role = match reader.u8("role")? {
            0 => Role::Voter,
            1 => Role::Learner,
            2 => Role::Witness,
            found => return Err(DecodeError::Kind { what: "role", found }),
        };
        members.push(Member { replica, node, role });
    }
    Ok(members)
}

/// A configuration of version 1 is encoded without its version, as before versions were introduced.
fn put_configuration(out: &mut BytesMut, configuration: &Configuration) {
    if configuration.version > 1 {
        out.put_u16_le(configuration.version);
    }
    out.put_u8(configuration.min_data);
    put_members(out, &configuration.members);
    put_members(out, &configuration.outgoing);
}

fn configuration(reader: &mut Reader<'_>, versioned: bool) -> Result<Configuration, DecodeError> {
    let version = if versioned { reader.u16("version of entries")? } else { 1 };
    let min_data = reader.u8("min_data")?;
    Ok(Configuration { min_data, members: members(reader)?, outgoing: members(reader)?, version })
}

/// Appends the header of an entry: layout version, kind, term, then what the kind needs. The index is stored outside
/// the header.
pub(crate) fn put_entry_header(out: &mut BytesMut, entry: &Entry<LogCommand>) {
    out.put_u8(VERSION);
    let kind = match &entry.body {
        Body::Noop => KIND_NOOP,
        Body::Command(_) => KIND_COMMAND,
        Body::Configuration(configuration) if configuration.version > 1 => KIND_VERSIONED_CONFIGURATION,
        Body::Configuration(_) => KIND_CONFIGURATION,
    };
    out.put_u8(kind);
    out.put_u64_le(entry.position.term.0);
    match &entry.body {
        Body::Noop => {}
        Body::Command(command) => out.put_slice(&command.header),
        Body::Configuration(configuration) => put_configuration(out, configuration),
    }
}

/// Decodes an entry; `header` is shared, not copied.
pub(crate) fn entry(index: LogIndex, header: &Bytes, payload: Bytes) -> Result<Entry<LogCommand>, DecodeError> {
    let mut reader = Reader::new("log entry", header);
    read_version(&mut reader, "log entry")?;
    let kind = reader.u8("kind")?;
    let term = Term(reader.u64("term")?);
    if kind != KIND_COMMAND && !payload.is_empty() {
        return Err(DecodeError::Long { what: "payload of a log entry", extra: payload.len() });
    }
    let body = match kind {
        KIND_NOOP => {
            reader.end()?;
            Body::Noop
        }
        // An idle group keeps such an entry for days, and with a slice the whole buffer in which it arrived.
        KIND_COMMAND if payload.is_empty() => Body::Command(LogCommand {
            header: Bytes::copy_from_slice(&header[ENTRY_FIXED_BYTES..]),
            payload: Bytes::new(),
        }),
        KIND_COMMAND => Body::Command(LogCommand { header: header.slice(ENTRY_FIXED_BYTES..), payload }),
        KIND_CONFIGURATION | KIND_VERSIONED_CONFIGURATION => {
            let configuration = configuration(&mut reader, kind == KIND_VERSIONED_CONFIGURATION)?;
            reader.end()?;
            Body::Configuration(configuration)
        }
        found => return Err(DecodeError::Kind { what: "log entry", found }),
    };
    Ok(Entry { position: Position { term, index }, body })
}

/// The state of consensus that is durable beside the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurableState {
    pub hard_state: HardState,
    /// The replica may have forgotten votes or acknowledgements and has not been healed since, see `Raft::distrust`.
    pub damaged: bool,
    /// Where a log ended that was discarded or damaged, see `Raft::forgotten`.
    pub forgotten: Position,
    /// The group's log is committed at least up to this index, whether or not the entries are here.
    pub committed: LogIndex,
}

pub(crate) fn encode_hard_state(state: &DurableState) -> Bytes {
    let DurableState { hard_state: state, damaged, forgotten, committed } = state;
    let mut out = BytesMut::with_capacity(1 + 1 + 16 + 8 + 8 + 1 + ID_BYTES);
    out.put_u8(VERSION);
    out.put_u8(u8::from(*damaged));
    put_position(&mut out, *forgotten);
    out.put_u64_le(committed.0);
    out.put_u64_le(state.term.0);
    out.put_u8(u8::from(state.vote.is_some()));
    if let Some(vote) = state.vote {
        out.put_slice(&vote.to_bytes());
    }
    out.freeze()
}

pub(crate) fn hard_state(bytes: &[u8]) -> Result<DurableState, DecodeError> {
    let mut reader = Reader::new("hard state", bytes);
    read_version(&mut reader, "hard state")?;
    let damaged = reader.flag("damaged")?;
    let forgotten = reader.position("forgotten")?;
    let committed = LogIndex(reader.u64("committed")?);
    let term = Term(reader.u64("term")?);
    let vote = if reader.flag("voted")? { Some(reader.id("vote", ReplicaId::from_bytes)?) } else { None };
    reader.end()?;
    Ok(DurableState { hard_state: HardState { term, vote }, damaged, forgotten, committed })
}

pub(crate) fn encode_position(position: Position) -> Bytes {
    let mut out = BytesMut::with_capacity(16);
    put_position(&mut out, position);
    out.freeze()
}

pub(crate) fn decode_position(bytes: &[u8]) -> Result<Position, DecodeError> {
    let mut reader = Reader::new("position", bytes);
    let position = reader.position("position")?;
    reader.end()?;
    Ok(position)
}

/// The node of each replica of a group.
pub type Directory = std::collections::BTreeMap<ReplicaId, NodeId>;

/// The state that a checkpoint contains: the members with their nodes, and the state machine's own bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub configuration: Configuration,
    pub state: Bytes,
}

impl Snapshot {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256 + self.state.len());
        out.put_u8(if self.configuration.version > 1 { VERSION_WITH_ENTRIES } else { VERSION });
        put_configuration(&mut out, &self.configuration);
        out.put_slice(&self.state);
        out.freeze()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Snapshot, DecodeError> {
        let mut reader = Reader::new("group state", bytes);
        let versioned = match reader.u8("version")? {
            VERSION => false,
            VERSION_WITH_ENTRIES => true,
            found => return Err(DecodeError::Version { what: "group state", found }),
        };
        let configuration = configuration(&mut reader, versioned)?;
        let state = bytes.slice_ref(reader.rest());
        Ok(Snapshot { configuration, state })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(n: u8) -> ReplicaId {
        ReplicaId::from_bytes([n; 16]).expect("not zero")
    }

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 16]).expect("not zero")
    }

    /// The layout drawn in `docs/internals/formats/replica.md`; it must never change.
    #[test]
    fn a_configuration_is_these_bytes() {
        let configuration = Configuration {
            members: vec![
                Member { replica: replica(1), node: node(9), role: Role::Voter },
                Member { replica: replica(2), node: node(8), role: Role::Learner },
            ],
            outgoing: vec![Member { replica: replica(1), node: node(9), role: Role::Voter }],
            min_data: 1,
            version: 1,
        };
        let voter = [&[1; 16][..], &[9; 16], &[0]].concat();
        let learner = [&[2; 16][..], &[8; 16], &[1]].concat();
        let expected = [&[1, 2, 0, 0, 0][..], &voter, &learner, &[1, 0, 0, 0], &voter].concat();
        let bytes = |configuration: &Configuration| {
            let mut out = BytesMut::new();
            put_configuration(&mut out, configuration);
            out
        };
        assert_eq!(bytes(&configuration), expected);
        let newer = Configuration { version: 0x0302, ..configuration };
        assert_eq!(bytes(&newer), [&[2, 3][..], &expected].concat());
    }

    #[test]
    fn entries_round_trip_and_every_truncation_is_an_error() {
        let configuration = Configuration {
            members: vec![Member { replica: replica(1), node: node(8), role: Role::Voter }],
            outgoing: vec![Member { replica: replica(2), node: node(9), role: Role::Learner }],
            min_data: 1,
            version: 1,
        };
        let newer = Configuration { version: 2, ..configuration.clone() };
        let command = LogCommand { header: Bytes::from_static(b"head"), payload: Bytes::from_static(b"data") };
        let configurations = [Body::Configuration(configuration), Body::Configuration(newer)];
        for body in [Body::Noop, Body::Command(command)].into_iter().chain(configurations) {
            let position = Position { term: Term(3), index: LogIndex(9) };
            let original = Entry { position, body };
            let mut out = BytesMut::new();
            put_entry_header(&mut out, &original);
            let header = out.freeze();
            let payload = match &original.body {
                Body::Command(command) => command.payload.clone(),
                _ => Bytes::new(),
            };
            assert_eq!(entry(LogIndex(9), &header, payload.clone()), Ok(original.clone()));
            let fixed = if matches!(original.body, Body::Command(_)) { 10 } else { header.len() };
            for length in 0..fixed {
                assert!(entry(LogIndex(9), &header.slice(..length), payload.clone()).is_err(), "{length}");
            }
        }
    }

    #[test]
    fn state_round_trips() {
        for (vote, damaged) in [(None, true), (Some(replica(7)), false)] {
            let forgotten = Position { term: Term(4), index: LogIndex(30) };
            let hard_state = HardState { term: Term(5), vote };
            let state = DurableState { hard_state, damaged, forgotten, committed: LogIndex(20) };
            assert_eq!(super::hard_state(&encode_hard_state(&state)), Ok(state));
        }
        for version in [1, 2] {
            let configuration = Configuration { members: vec![], outgoing: vec![], min_data: 1, version };
            let snapshot = Snapshot { configuration, state: Bytes::from_static(b"state") };
            assert_eq!(Snapshot::decode(&snapshot.encode()), Ok(snapshot));
        }
    }
}
