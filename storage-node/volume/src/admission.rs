//! The leader's admission of writes: it orders overlapping requests, and completes requests that cover blocks only in
//! part.
//!
//! Admission exists only in the leader's memory and is empty at the start of every leadership. A request of whole
//! physical blocks is proposed immediately, after earlier overlapping ones. A request that starts or ends within a
//! block is a read-modify-write: it waits until every earlier overlapping request has been *applied*, reads the blocks
//! at its edges, and is proposed as whole blocks. Later overlapping requests wait behind it. It never merges the data
//! of an entry that is not applied yet: that entry may turn out to be a duplicate or fenced, and then the blocks do not
//! contain its data. Admission neither fences clients nor prevents repeated effects: both are decided when an entry is
//! applied. The early checks here only save log entries.
//!
//! The shard calls it with requests that the volume's geometry allows, and takes the steps that it returns.
//!
//! Invariants:
//! 1. Of two overlapping requests that are both proposed, the one admitted first is proposed first.
//! 2. An edge block is read only while every earlier overlapping request is applied, and no later one is proposed
//!    before the entry that contains the block.
//! 3. A ticket is completed at most once, and a stamp belongs to at most one request here.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_types::block::{Error, Operation};
use holdfast_types::memory::{Arena, QueueMap};
use holdfast_wire_protocol::session::{Epoch, SESSION_WINDOW, Session, Stamp};
use smallvec::SmallVec;

use crate::bugs;
use crate::change::{Change, Edge};
use crate::range::{BLOCK, BlockRange};
use crate::volume::attachments::Access;
use crate::volume::{Outcome, Volume};
use crate::window::{Known, well_formed};

/// The most requests admitted and not applied while a volume has one holder: a session window, and a second one for late
/// requests of a session that was just closed. Each further holder adds a window.
pub const REQUESTS_MAX: usize = 2 * SESSION_WINDOW as usize;
/// The most data, in bytes, of requests that wait for others or for their edge blocks; the data is dropped when they
/// are proposed.
pub const WAITING_BYTES_MAX: usize = 64 << 20;
/// The most tickets that wait for one stamp: a client repeats a request once per connection, and to few nodes.
pub const TICKETS_PER_STAMP_MAX: usize = 8;

/// The steps that the shard has to take, in this order.
pub type Steps<T> = SmallVec<Step<T>, 1>;

/// One of the [`Steps`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// Propose this entry; pass its outcome to [`Admission::on_applied`] with the number of the request.
    Propose { request: u64, header: Bytes, payload: Bytes },
    /// Read these blocks in their applied state; pass the answer to [`Admission::on_read`].
    Read { read: u64, first_block: u64, count: u32 },
    /// Answer the holder of the ticket.
    Complete { ticket: T, result: Result<(), Error> },
}

/// Why a request was not admitted. Nothing is remembered of such a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdmitError {
    /// The caller has to try again after another request has completed, and must not admit later requests of the
    /// session before this one.
    #[error("too many requests or bytes wait")]
    Busy,
    /// The client violates the protocol: a correct client never sends such a stamp.
    #[error("the stamp breaks 1 <= oldest <= sequence < oldest + 1024")]
    MalformedStamp,
}

/// The number of a request in the order of admission, which is the order of overlapping requests.
type Order = u64;

/// The writes that the leader has admitted and not completed. `T` is the caller's ticket: what it needs to answer a
/// request. It comes back when the request is completed.
#[derive(Debug)]
pub struct Admission<T> {
    /// All requests admitted and not completed; see [`REQUESTS_MAX`]. Every other table here refers to them.
    requests: QueueMap<Order, Request<T>>,
    /// The request of each stamp; as many as `requests`.
    by_stamp: QueueMap<(Epoch, Session, u64), Order>,
    /// Unanswered reads of edge blocks, with the request that needs them. Removed when the answer arrives, or when the
    /// request's other read fails.
    reads: BTreeMap<u64, (Order, Edge)>,
    /// Exactly the requests in [`Phase::Waiting`]: those that wait for earlier ones.
    waiting: BTreeSet<Order>,
    /// Data of requests that are not proposed yet; at most [`WAITING_BYTES_MAX`].
    waiting_bytes: usize,
    /// The number of the next request. Never used twice, even after [`Admission::clear`], because an entry of an earlier
    /// leadership may still be applied with its number.
    next_order: Order,
    /// The number of the next read. Never used twice either, so that a late answer finds no request.
    next_read: u64,
    /// For the headers of the entries.
    headers: Arena,
}

#[derive(Debug)]
struct Request<T> {
    stamp: Stamp,
    /// All blocks that the request touches.
    blocks: BlockRange,
    /// The first ticket that is completed with this request; `None` once it is completed or removed.
    ticket: Option<T>,
    /// The tickets of the same request sent again, in order; with the first at most [`TICKETS_PER_STAMP_MAX`].
    repeats: Vec<T>,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// The request waits for `blockers` > 0 earlier overlapping requests. They must be proposed first (if this one has
    /// whole blocks) or applied first (if it has edges).
    Waiting { change: Change, blockers: usize },
    /// The request waits for `missing` > 0 reads of its edge blocks.
    Reading { change: Change, missing: usize, head: Option<Bytes>, tail: Option<Bytes> },
    /// The request was passed to the caller as an entry; its data is no longer stored here.
    Proposed,
}

impl<T> Default for Admission<T> {
    fn default() -> Admission<T> {
        Admission {
            requests: QueueMap::new(),
            by_stamp: QueueMap::new(),
            reads: BTreeMap::new(),
            waiting: BTreeSet::new(),
            waiting_bytes: 0,
            next_order: 0,
            next_read: 0,
            headers: Arena::default(),
        }
    }
}

impl<T> Admission<T> {
    pub fn new() -> Admission<T> {
        Admission::default()
    }

    /// Requests admitted and not yet applied.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Data of requests that are not proposed yet.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Admits a write, write-zeroes or discard that the geometry of the volume allows. `volume` is the present applied
    /// state of this replica.
    ///
    /// Panics if the operation is a read or a flush: these are served from committed state.
    pub fn admit(
        &mut self,
        volume: &Volume,
        ticket: T,
        stamp: Stamp,
        operation: Operation,
    ) -> Result<Steps<T>, AdmitError> {
        if !well_formed(&stamp) {
            return Err(AdmitError::MalformedStamp);
        }
        if let Some(result) = early_answer(volume, &stamp) {
            return Ok(Steps::from([Step::Complete { ticket, result }]));
        }
        if let Some(order) = self.by_stamp.get(&key(&stamp)) {
            let request = self.requests.get_mut(order).expect("by_stamp refers to requests");
            if usize::from(request.ticket.is_some()) + request.repeats.len() >= TICKETS_PER_STAMP_MAX {
                return Err(AdmitError::Busy);
            }
            request.repeats.push(ticket);
            return Ok(Steps::new());
        }
        let change = Change::from_operation(operation);
        let data_bytes = change.data_bytes();
        let requests_max = REQUESTS_MAX + volume.attachments().len().saturating_sub(1) * SESSION_WINDOW as usize;
        if self.requests.len() >= requests_max || self.waiting_bytes + data_bytes > WAITING_BYTES_MAX {
            return Err(AdmitError::Busy);
        }

        let order = self.next_order;
        self.next_order += 1;
        let blocks = change.blocks();
        let blockers = self.blockers(blocks, change.edge().is_some());
        self.by_stamp.insert(key(&stamp), order);
        let phase = Phase::Waiting { change, blockers };
        self.requests.insert(order, Request { stamp, blocks, ticket: Some(ticket), repeats: Vec::new(), phase });
        self.waiting_bytes += data_bytes;
        let mut steps = Steps::new();
        if blockers == 0 {
            self.start(order, BTreeSet::new(), &mut steps);
        } else {
            self.waiting.insert(order);
        }
        Ok(steps)
    }

    /// Removes tickets whose clients have disconnected. Their requests continue, because the entries may be in the log.
    pub fn retain_tickets(&mut self, is_kept: impl Fn(&T) -> bool) {
        for request in self.requests.values_mut() {
            request.ticket.take_if(|ticket| !is_kept(ticket));
            request.repeats.retain(&is_kept);
        }
    }

    /// The answer to [`Step::Read`]; an answer that no request waits for is ignored.
    ///
    /// Panics if the length of the data is not the requested one.
    pub fn on_read(&mut self, read: u64, data: Result<Bytes, Error>) -> Steps<T> {
        let mut steps = Steps::new();
        let Some((order, edge)) = self.reads.remove(&read) else { return steps };
        let Some(request) = self.requests.get_mut(&order) else { return steps };
        let Phase::Reading { missing, head, tail, .. } = &mut request.phase else {
            unreachable!("a request with a read outstanding is reading")
        };
        match data {
            Err(error) => self.fail(order, error, &mut steps),
            Ok(data) => {
                match edge {
                    Edge::Head => *head = Some(data),
                    Edge::Tail => *tail = Some(data),
                    Edge::Both => {
                        *head = Some(data.slice(..BLOCK));
                        *tail = Some(data.slice(data.len() - BLOCK..));
                    }
                }
                *missing -= 1;
                if *missing == 0 {
                    self.start(order, BTreeSet::new(), &mut steps);
                }
            }
        }
        steps
    }

    /// The entry of this request is committed with this outcome, and not applied here yet. Its tickets are completed; later
    /// requests that need its blocks go on waiting for [`Admission::on_applied`].
    pub fn on_decided(&mut self, request: u64, outcome: &Outcome) -> Steps<T> {
        let Some(Request { ticket, repeats, phase, .. }) = self.requests.get_mut(&request) else { return Steps::new() };
        assert!(matches!(phase, Phase::Proposed), "request {request} was not proposed");
        let result = result_of(outcome);
        ticket.take().into_iter().chain(repeats.drain(..)).map(|ticket| Step::Complete { ticket, result }).collect()
    }

    /// The entry of this request was applied here; the number of an unknown request is ignored.
    pub fn on_applied(&mut self, request: u64, outcome: &Outcome) -> Steps<T> {
        self.complete_proposal(request, || result_of(outcome))
    }

    /// The entry of this request did not enter the log, and this replica still leads.
    pub fn on_refused(&mut self, request: u64, error: Error) -> Steps<T> {
        self.complete_proposal(request, || Err(error))
    }

    /// Forgets all requests without completing them, and returns their tickets: only the next leader can report what
    /// became of the proposed ones.
    pub fn clear(&mut self) -> Vec<T> {
        let cleared = Admission { next_order: self.next_order, next_read: self.next_read, ..Admission::default() };
        let requests = std::mem::replace(self, cleared).requests.into_values();
        requests.flat_map(|request| request.ticket.into_iter().chain(request.repeats)).collect()
    }

    /// The number of earlier requests that must be applied (for a read-modify-write) or proposed (for whole blocks)
    /// first.
    fn blockers(&self, blocks: BlockRange, edges: bool) -> usize {
        if edges && bugs::READ_BEFORE_APPLIED.is_planted() || !edges && bugs::OVERTAKES_READ_MODIFY_WRITE.is_planted() {
            return 0;
        }
        let are_all_proposed = self.waiting.is_empty() && self.reads.is_empty();
        if are_all_proposed && !edges {
            return 0;
        }
        let blocks_it = |request: &&Request<T>| {
            request.blocks.overlaps(blocks) && (edges || !matches!(request.phase, Phase::Proposed))
        };
        self.requests.values().filter(blocks_it).count()
    }

    fn complete_proposal(&mut self, order: Order, result: impl FnOnce() -> Result<(), Error>) -> Steps<T> {
        let mut steps = Steps::new();
        if let Some(request) = self.requests.get(&order) {
            assert!(matches!(request.phase, Phase::Proposed), "request {order} was not proposed");
            self.finish(order, result(), &mut steps);
        }
        steps
    }

    /// Takes the next step for the first request, then for those in `ready` and those that become ready by it, in the
    /// order of admission.
    fn start(&mut self, first: Order, mut ready: BTreeSet<Order>, steps: &mut Steps<T>) {
        let mut next = Some(first);
        while let Some(order) = next {
            self.advance(order, &mut ready, steps);
            next = ready.pop_first();
        }
    }

    /// Reads the edge blocks of a request that nothing blocks any more, or proposes it.
    fn advance(&mut self, order: Order, ready: &mut BTreeSet<Order>, steps: &mut Steps<T>) {
        let request = self.requests.get_mut(&order).expect("only requests get ready");
        let (stamp, blocks) = (request.stamp, request.blocks);
        let (change, head, tail) = match std::mem::replace(&mut request.phase, Phase::Proposed) {
            Phase::Waiting { change, .. } => {
                self.waiting.remove(&order);
                if let Some(edge) = change.edge() {
                    return self.read_edges(order, blocks, edge, change, steps);
                }
                (change, None, None)
            }
            Phase::Reading { change, head, tail, .. } => (change, head, tail),
            Phase::Proposed => unreachable!("proposed twice"),
        };
        self.waiting_bytes -= change.data_bytes();
        let (command, payload) = change.into_entry(stamp, blocks, head, tail);
        steps.push(Step::Propose { request: order, header: command.encode_in(&mut self.headers), payload });
        self.release(order, blocks, Released::Proposed, ready);
    }

    fn read_edges(&mut self, order: Order, blocks: BlockRange, edge: Edge, change: Change, steps: &mut Steps<T>) {
        let mut read = |edge: Edge, first_block: u64, count: u32| {
            let read = self.next_read;
            self.next_read += 1;
            self.reads.insert(read, (order, edge));
            steps.push(Step::Read { read, first_block, count });
        };
        let last = blocks.end() - 1;
        let missing = match edge {
            Edge::Head => {
                read(Edge::Head, blocks.first, 1);
                1
            }
            Edge::Tail => {
                read(Edge::Tail, last, 1);
                1
            }
            Edge::Both if blocks.count <= 2 => {
                read(Edge::Both, blocks.first, u32::try_from(blocks.count).expect("one or two"));
                1
            }
            Edge::Both => {
                read(Edge::Head, blocks.first, 1);
                read(Edge::Tail, last, 1);
                2
            }
        };
        let request = self.requests.get_mut(&order).expect("it is reading");
        request.phase = Phase::Reading { change, missing, head: None, tail: None };
    }

    /// Completes a request that was not proposed with an error.
    fn fail(&mut self, order: Order, error: Error, steps: &mut Steps<T>) {
        self.reads.retain(|_, (reader, _)| *reader != order);
        self.finish(order, Err(error), steps);
    }

    /// Completes every ticket of the request, removes it, and starts the requests that waited for it.
    fn finish(&mut self, order: Order, result: Result<(), Error>, steps: &mut Steps<T>) {
        let request = self.requests.remove(&order).expect("the caller has found the request");
        let Request { stamp, blocks, ticket, repeats, phase } = request;
        self.by_stamp.remove(&key(&stamp));
        let released = match phase {
            Phase::Proposed => Released::Applied,
            Phase::Reading { change, .. } => {
                self.waiting_bytes -= change.data_bytes();
                Released::Dropped
            }
            Phase::Waiting { .. } => unreachable!("a waiting request has no proposal and no read to end it"),
        };
        steps.extend(ticket.into_iter().chain(repeats).map(|ticket| Step::Complete { ticket, result }));
        let mut ready = BTreeSet::new();
        self.release(order, blocks, released, &mut ready);
        if let Some(first) = ready.pop_first() {
            self.start(first, ready, steps);
        }
    }

    /// Removes this request from the blockers of later overlapping requests; adds those without further blockers to
    /// `ready`.
    fn release(&mut self, order: Order, blocks: BlockRange, released: Released, ready: &mut BTreeSet<Order>) {
        for &later in self.waiting.range(order + 1..) {
            let request = self.requests.get_mut(&later).expect("waiting refers to requests");
            let Phase::Waiting { change, blockers } = &mut request.phase else {
                unreachable!("waiting refers to requests that wait")
            };
            let counted = match (released, change.edge().is_some()) {
                (Released::Proposed, edges) => !edges,
                (Released::Applied, edges) => edges,
                (Released::Dropped, _) => true,
            };
            if counted && request.blocks.overlaps(blocks) {
                *blockers -= 1;
                if *blockers == 0 {
                    ready.insert(later);
                }
            }
        }
    }
}

/// The event that ends a request's blocking of later ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Released {
    Proposed,
    /// The proposed request was applied, or did not enter the log.
    Applied,
    /// The request failed before it was proposed.
    Dropped,
}

fn key(stamp: &Stamp) -> (Epoch, Session, u64) {
    (stamp.epoch, stamp.session, stamp.sequence)
}

/// The answer to a request that needs no entry, because no later entry can change the answer: closed epochs and
/// sessions stay closed, and effects of writes are permanent.
fn early_answer(volume: &Volume, stamp: &Stamp) -> Option<Result<(), Error>> {
    let is_hidden = stamp.epoch < volume.epoch() && bugs::EARLIER_HOLDER_FENCED.is_planted();
    // If an epoch or a session is not known here yet, the order of the log decides.
    let Some(attachment) = volume.attachment(stamp.epoch).filter(|_| !is_hidden) else {
        let has_ended = stamp.epoch <= volume.epoch() || stamp.session < volume.session();
        return has_ended.then_some(Err(Error::Fenced));
    };
    if stamp.session < attachment.session || attachment.access == Access::Reader {
        return Some(Err(Error::Fenced));
    }
    if stamp.session > attachment.session {
        return None;
    }
    match attachment.window.known(stamp) {
        Known::Applied => Some(Ok(())),
        Known::Forgotten => Some(result_of(&Outcome::Forgotten)),
        Known::New => None,
    }
}

/// The client's answer to a write or zero.
fn result_of(outcome: &Outcome) -> Result<(), Error> {
    match outcome {
        Outcome::Done | Outcome::Duplicate => Ok(()),
        Outcome::Fenced => Err(Error::Fenced),
        Outcome::OutOfRange => Err(Error::OutOfRange),
        Outcome::Forgotten => Err(Error::Unavailable),
        Outcome::Malformed
        | Outcome::Attached { .. }
        | Outcome::AttachedElsewhere { .. }
        | Outcome::TooManyHolders
        | Outcome::Stale { .. }
        | Outcome::Detached
        | Outcome::Resized
        | Outcome::Described
        | Outcome::SizeRefused { .. }
        | Outcome::FormattedSet
        | Outcome::FormattedRefused { .. }
        | Outcome::SnapshotTaken { .. }
        | Outcome::SnapshotConflict { .. }
        | Outcome::TooManySnapshots
        | Outcome::SnapshotDeleted => unreachable!("admission proposes well-formed writes and zeroes only"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::name::Name;
    use crate::volume::VolumeSpec;
    use holdfast_types::block::{Geometry, REQUEST_BYTES_MAX};
    use holdfast_types::id::VolumeId;
    use holdfast_wire_protocol::session::Instance;

    fn attached() -> Volume {
        let geometry = Geometry::new(1 << 30, 512).unwrap();
        let id = VolumeId::from_bytes([1; 16]).unwrap();
        let mut volume = Volume::new(VolumeSpec { id, name: Name::new("data").unwrap(), geometry });
        let attach = Command::Attach { holder: Name::new("a").unwrap(), instance: Instance(1), take_over: false };
        volume.apply(1, &attach.encode(), &Bytes::new()).unwrap();
        volume
    }

    /// The stamp of the request with this number; each session has one window of them.
    fn stamp(number: u64) -> Stamp {
        let (session, sequence) = (1 + number / SESSION_WINDOW, 1 + number % SESSION_WINDOW);
        Stamp { epoch: Epoch(1), session: Session(session), sequence, oldest: 1 }
    }

    fn write(offset: u64, length: u32) -> Operation {
        Operation::Write { offset, data: Bytes::from(vec![1; length as usize]) }
    }

    #[test]
    fn requests_are_bounded() {
        let (volume, mut admission) = (attached(), Admission::new());
        for number in 0..REQUESTS_MAX as u64 {
            admission.admit(&volume, number, stamp(number), write(0, 4096)).unwrap();
        }
        let more = REQUESTS_MAX as u64;
        assert_eq!(admission.admit(&volume, more, stamp(more), write(0, 4096)), Err(AdmitError::Busy));
        admission.on_applied(0, &Outcome::Done);
        assert!(admission.admit(&volume, more, stamp(more), write(0, 4096)).is_ok());
        assert_eq!(admission.len(), REQUESTS_MAX);
    }

    #[test]
    fn waiting_data_is_bounded_and_accounted_for() {
        let (volume, mut admission) = (attached(), Admission::new());
        let long = REQUEST_BYTES_MAX;
        let fit = WAITING_BYTES_MAX as u64 / u64::from(long);
        for number in 0..fit {
            admission.admit(&volume, number, stamp(number), write(512, long)).unwrap();
        }
        assert_eq!(admission.admit(&volume, fit, stamp(fit), write(1 << 29, 4096)), Err(AdmitError::Busy));
        // One request after the other: its reads are answered, it is proposed and applied.
        let mut reads = 0;
        for number in 0..fit {
            admission.on_read(reads, Ok(Bytes::from(vec![0; BLOCK])));
            let steps = admission.on_read(reads + 1, Ok(Bytes::from(vec![0; BLOCK])));
            reads += 2;
            let [Step::Propose { request, payload, .. }] = &steps[..] else { panic!("{steps:?}") };
            assert_eq!((*request, payload.len()), (number, crate::command::PAYLOAD_BYTES_MAX));
            admission.on_applied(number, &Outcome::Done);
        }
        assert!(admission.is_empty() && admission.waiting.is_empty() && admission.reads.is_empty());
        assert_eq!((admission.waiting_bytes, admission.by_stamp.len()), (0, 0));
    }

    /// The write may be in the log, so it continues, and the client that sent it again is answered.
    #[test]
    fn a_ticket_that_was_removed_is_not_completed() {
        let (volume, mut admission) = (attached(), Admission::new());
        for ticket in ["removed", "kept", "removed"] {
            admission.admit(&volume, ticket, stamp(0), write(0, 4096)).unwrap();
        }
        admission.retain_tickets(|ticket| *ticket == "kept");
        assert_eq!(admission.len(), 1);
        let steps = admission.on_applied(0, &Outcome::Done);
        assert_eq!(steps[..], [Step::Complete { ticket: "kept", result: Ok(()) }]);
        assert!(admission.is_empty());
    }

    #[test]
    fn reads_are_never_numbered_twice() {
        let (volume, mut admission) = (attached(), Admission::new());
        let first = admission.admit(&volume, 1, stamp(0), write(0, 512)).unwrap();
        assert_eq!(admission.clear(), [1]);
        let second = admission.admit(&volume, 2, stamp(0), write(0, 512)).unwrap();
        let [Step::Read { read: first, .. }, Step::Read { read: second, .. }] = [&first[0], &second[0]] else {
            panic!("{first:?} {second:?}")
        };
        assert_ne!(first, second);
        assert_eq!(admission.on_read(*first, Ok(Bytes::from(vec![0; BLOCK])))[..], []);
    }
}
