//! Reads and writes of clients, from the request to its answer.
//!
//! A write goes through the admission, which orders it among those that it overlaps, and becomes a log entry. A read
//! waits for proof that this replica leads, and for what was written before it, and is then served by the store.

use bytes::Bytes;
use holdfast_storage_node_replica::LogCommand;
use holdfast_storage_node_store::group::ReadError;
use holdfast_storage_node_volume::{AdmitError, ReadRange, Step, Steps};
use holdfast_types::block::{Error, Operation};
use holdfast_types::log::Position;
use holdfast_wire_protocol::session::{Reply, Session, Stamp};

use crate::bugs;
use crate::core::{ClientId, Core, ReadPurpose};
use crate::volume_group::proposals::Proposal;
use crate::volume_group::{Read, VolumeGroup};
use crate::waiting::{PausedWrite, operation_bytes};

/// The client that sent a request, and the numbers by which it finds the request in the answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) client: ClientId,
    session: Session,
    sequence: u64,
}

impl Requester {
    pub(super) fn new(client: ClientId, stamp: &Stamp) -> Requester {
        Requester { client, session: stamp.session, sequence: stamp.sequence }
    }
}

/// A client's read in progress: first proof that this replica leads is requested, then the bytes are read.
pub(super) struct ClientRead {
    pub(super) requester: Requester,
    stamp: Stamp,
    read_for: ReadFor,
}

/// What the proof is needed for.
enum ReadFor {
    Blocks(ReadRange),
    Flush,
    /// To answer that the request lies beyond the end of the volume, which had this size.
    Refusal {
        size_bytes: u64,
    },
}

impl VolumeGroup {
    pub(super) fn on_io(
        &mut self,
        core: &mut Core,
        client: ClientId,
        stamp: Stamp,
        seen: Position,
        operation: Operation,
    ) {
        assert!(self.serving.is_some());
        let is_behind_client = seen > self.position() && !bugs::LEADER_BEHIND_CLIENT_SERVES.is_planted();
        if seen.term > self.replica.term() || is_behind_client {
            // The client has met a later leader, or a later state of this one before its host was restored with its memory.
            return self.send_not_leader(core, client);
        }
        self.recent_io.on_request(core.now, stamp.epoch);
        let requester = Requester::new(client, &stamp);
        let geometry = self.state().geometry();
        let read_for = match (geometry.check(&operation), operation) {
            // A later leader may have grown the volume, so the refusal needs proof that this replica leads.
            (Err(Error::OutOfRange), _) => ReadFor::Refusal { size_bytes: geometry.size_bytes },
            (Err(error), _) => return self.answer(core, requester, Err(error)),
            (Ok(()), Operation::Read { offset, length }) => ReadFor::Blocks(ReadRange::of(offset, length)),
            (Ok(()), Operation::Flush) => {
                self.maybe_show_leadership(core, client);
                ReadFor::Flush
            }
            (Ok(()), operation) => return self.on_write(core, PausedWrite { client, stamp, seen, operation }),
        };
        let token = core.next_token();
        self.reads.insert(token, Read::Client(ClientRead { requester, stamp, read_for }));
        if self.replica.read(&mut core.context(), token).is_err() {
            self.reads.remove(&token);
            self.send_not_leader(core, client);
        }
    }

    /// A client asks with flushes whether it reaches its leader, and has the leader replaced if nothing arrives. But a
    /// flush waits until this disk has the entries that the followers have committed, which may take seconds.
    fn maybe_show_leadership(&self, core: &mut Core, client: ClientId) {
        if core.pairs.own_disk().writes_stall()
            && self.replica.status().committed > self.replica.applied().index
            && !bugs::SLOW_LEADER_SILENT.is_planted()
        {
            core.effects.clients.push((client, Reply::Leading { volume: self.volume(), term: self.replica.term() }));
        }
    }

    /// What a client has seen if it gets an answer now.
    fn position(&self) -> Position {
        Position { term: self.replica.term(), index: self.replica.applied().index.max(self.answered_ahead) }
    }

    /// Handles a write, write-zeroes or discard that the volume's geometry allows.
    fn on_write(&mut self, core: &mut Core, write: PausedWrite) {
        assert!(self.serving.is_some());
        if !core.has_memory_for(operation_bytes(&write.operation)) {
            return self.turn_away(core, write.client);
        }
        if let Some(write_pause) = &mut self.write_pause {
            write_pause.push(write);
            return self.count_waiting(core);
        }
        let PausedWrite { client, stamp, operation, .. } = write;
        let requester = Requester::new(client, &stamp);
        match self.admission.admit(&self.replica.state_machine().volume, requester, stamp, operation) {
            Ok(steps) => {
                self.run_steps(core, steps);
                self.count_waiting(core);
            }
            // The client sends requests without an answer again; by then there is space.
            Err(AdmitError::Busy) => {}
            // No correct client sends this. As with a write that the session has forgotten, trying again is useless.
            Err(AdmitError::MalformedStamp) => self.answer(core, requester, Err(Error::Unavailable)),
        }
    }

    pub(super) fn run_steps(&mut self, core: &mut Core, steps: Steps<Requester>) {
        for step in steps {
            match step {
                Step::Propose { request, header, payload } => {
                    self.propose(core, LogCommand { header, payload }, Proposal::Io(request));
                }
                Step::Read { read, first_block, count } => {
                    core.read(self.replica.group(), first_block, count, ReadPurpose::Edges { read });
                }
                Step::Complete { ticket, result } => self.answer(core, ticket, result.map(|()| Bytes::new())),
            }
        }
    }

    /// This replica led when the client's read arrived, and has applied everything that was written before.
    pub(super) fn on_client_read_ready(&mut self, core: &mut Core, token: u64) {
        assert!(self.serving.is_some());
        let Some(Read::Client(ClientRead { requester, stamp, read_for })) = self.reads.get(&token) else { return };
        let size_bytes = self.state().geometry().size_bytes;
        match read_for {
            _ if !self.state().serves(stamp.epoch, stamp.session) => self.answer(core, *requester, Err(Error::Fenced)),
            ReadFor::Blocks(range) => {
                let purpose = ReadPurpose::Client { token };
                return core.read(self.replica.group(), range.first_block, range.count, purpose);
            }
            ReadFor::Flush => self.answer(core, *requester, Ok(Bytes::new())),
            ReadFor::Refusal { size_bytes: known } if *known == size_bytes => {
                self.answer(core, *requester, Err(Error::OutOfRange));
            }
            // The volume has grown meanwhile: the client sends the request again, and it may fit now.
            ReadFor::Refusal { .. } => self.send_not_leader(core, requester.client),
        }
        self.reads.remove(&token);
    }

    /// The store has read blocks for a client, or the edge blocks of a write.
    pub(crate) fn on_store_read(&mut self, core: &mut Core, purpose: ReadPurpose, result: Result<Bytes, ReadError>) {
        // The disk has failed, and this replica stops leading: clients are notified of that, and ask the next leader.
        if result == Err(ReadError::Failed) {
            return;
        }
        let result = result.map_err(|error| match error {
            ReadError::Corrupt { .. } => Error::Corrupt,
            _ => Error::Unavailable,
        });
        match purpose {
            ReadPurpose::Edges { read } => {
                let steps = self.admission.on_read(read, result);
                self.run_steps(core, steps);
            }
            ReadPurpose::Client { token } => {
                let Some(Read::Client(ClientRead { requester, read_for, .. })) = self.reads.remove(&token) else {
                    return;
                };
                let ReadFor::Blocks(range) = read_for else { unreachable!("only reads of blocks reach the store") };
                self.answer(core, requester, result.map(|bytes| bytes.slice(range.trim)));
            }
            ReadPurpose::Rebuild { .. } | ReadPurpose::Admin { .. } => unreachable!("answered elsewhere"),
        }
        self.assert_invariants(core);
    }

    pub(super) fn answer(&self, core: &mut Core, requester: Requester, result: Result<Bytes, Error>) {
        let Requester { client, session, sequence } = requester;
        let seen = self.position();
        core.effects.clients.push((client, Reply::Io { volume: self.volume(), session, sequence, seen, result }));
    }
}
