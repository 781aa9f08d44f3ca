//! [`Client`]: its state, the life of its session, and its effects. The modules below have the way of a call: from the
//! kernel, to the server, and back.

mod answers;
mod kernel;
mod pages;
mod sending;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use holdfast_attach_fuse::tree::Answer;
use holdfast_wire_share::file::Node;
use holdfast_wire_share::lock::Lock;
use holdfast_wire_share::message::{Hello, Reply, Request, SessionId};
use holdfast_wire_share::{DecodeError, Errno};

use self::pages::Pages;
use crate::file_queue::FileQueue;
use crate::state::{Call, Handle, Key, Records, State, Work};

/// Writes return before the server has them while those without an answer weigh no more than this.
const WRITE_BEHIND_BYTES: usize = 16 << 20;
/// Beyond this weight of writes, no request of the kernel is read.
const WRITE_BYTES_MAX: usize = 64 << 20;
/// What a write weighs besides its data.
const WRITE_OVERHEAD_BYTES: usize = 256;
/// A query whose process has got a signal fails after this many seconds. Most signals are not fatal, and most programs
/// do not expect `EINTR` from a file, so an ordinary outage must not cause it.
const INTERRUPTED_SECONDS_MAX: u32 = 30;

#[derive(Clone, Debug)]
pub struct Options {
    pub volume: u128,
    pub host: String,
    /// See [`Hello::epoch`].
    pub epoch: Option<u64>,
}

/// What the driver has to do, in the order of the fields, before it passes the next request of the kernel.
#[derive(Debug, Default)]
pub struct Effects {
    /// Replies that the next agent could get again.
    pub early_replies: Vec<(u64, Answer)>,
    pub records: Records,
    pub replies: Vec<(u64, Answer)>,
    pub requests: Vec<Request>,
    /// Files whose pages the kernel has to drop, each with a number for [`Client::on_pages_dropped`].
    pub page_drops: Vec<(u64, Node)>,
}

/// One mount of a share.
#[derive(Debug)]
pub struct Client {
    options: Options,
    state: State,
    /// The server at the other end of the present connection has welcomed the session.
    is_served: bool,
    /// How far each call is; all of it follows from `state` again when a connection ends.
    progress: Progress,
    /// The handles of each open file.
    handles_of: BTreeMap<Node, BTreeSet<u64>>,
    pages: Pages,
    /// For how many seconds the interrupted calls have waited since, by their order.
    interrupted_for: BTreeMap<u64, u32>,
    /// The weight of the writes without an answer.
    write_bytes: usize,
    has_head_changed: bool,
    effects: Effects,
}

/// A group is one call, or several writes that are sent as one. Its first order is its identifier.
#[derive(Debug, Default)]
struct Progress {
    files: BTreeMap<Node, FileQueue>,
    awaiting_slot: VecDeque<Vec<u64>>,
    awaiting_window: VecDeque<Vec<u64>>,
    sent: BTreeMap<u64, Sent>,
    /// The weight of the `sent` that count for the window.
    window_bytes: usize,
    /// The slots of the tickets in `state`.
    busy_slots: BTreeSet<u8>,
}

#[derive(Debug)]
struct Sent {
    group: Vec<u64>,
    window_bytes: usize,
    /// The lock that was asked for.
    lock: Option<Lock>,
}

impl Client {
    /// `session` is random.
    pub fn new(options: Options, session: SessionId) -> Client {
        let mut state = State::default();
        state.head.session = session;
        Client::with_state(options, state)
    }

    /// Continues where the agent that stored these records has ended.
    ///
    /// # Errors
    /// They are of another version.
    pub fn restore(options: Options, records: BTreeMap<Key, Bytes>) -> Result<Client, DecodeError> {
        Ok(Client::with_state(options, State::restore(records)?))
    }

    fn with_state(options: Options, mut state: State) -> Client {
        let mut handles_of: BTreeMap<Node, BTreeSet<u64>> = BTreeMap::new();
        state
            .handles
            .iter()
            .for_each(|(number, handle)| _ = handles_of.entry(handle.node).or_default().insert(*number));
        let mut client = Client {
            options,
            is_served: false,
            progress: Progress::default(),
            handles_of,
            pages: Pages::default(),
            interrupted_for: state
                .calls
                .iter()
                .filter(|(_, call)| call.is_interrupted)
                .map(|(order, _)| (*order, 0))
                .collect(),
            write_bytes: state.payloads.values().map(|data| data.len() + WRITE_OVERHEAD_BYTES).sum(),
            has_head_changed: true,
            effects: Effects { replies: std::mem::take(&mut state.head.replies), ..Effects::default() },
            state,
        };
        client.on_disconnected();
        client
    }

    pub fn is_served(&self) -> bool {
        self.is_served
    }

    /// Whether the driver may pass another request of the kernel.
    pub fn accepts_requests(&self) -> bool {
        self.write_bytes < WRITE_BYTES_MAX
    }

    pub fn waiting_calls(&self) -> usize {
        self.state.calls.len()
    }

    pub fn unanswered_writes(&self) -> usize {
        self.state.payloads.len()
    }

    /// About the size of all records.
    pub fn record_bytes(&self) -> usize {
        self.write_bytes + WRITE_OVERHEAD_BYTES * (self.state.calls.len() + self.state.handles.len())
    }

    pub fn on_connected(&mut self) {
        assert!(!self.is_served, "the former connection has ended");
        let (Options { volume, host, epoch }, head) = (self.options.clone(), &self.state.head);
        self.effects.requests.push(Request::Hello(Hello {
            volume,
            host,
            session: head.session,
            is_new: !head.is_established,
            epoch,
        }));
    }

    /// The requests that the driver has not sent yet are void.
    pub fn on_disconnected(&mut self) {
        self.is_served = false;
        self.effects.requests.clear();
        // A crash of the server may have taken back the time of a write.
        self.pages.forget_versions();
        // If the lock was granted meanwhile, the server forgets that when the session reports its locks again.
        self.fail_calls(Errno::INTR, |call| call.is_interrupted && matches!(call.work, Work::Lock { .. }));
    }

    pub fn on_reply(&mut self, reply: Reply) {
        match reply {
            Reply::Welcome if !self.is_served => self.on_welcome(),
            Reply::Ended if !self.is_served => self.on_ended(),
            Reply::Answer { id, result } => self.on_answer(id, result),
            Reply::Welcome | Reply::Ended | Reply::Pong => {}
            // These concern the driver.
            Reply::Elsewhere { .. }
            | Reply::Refused { .. }
            | Reply::Servers { .. }
            | Reply::Moved { .. }
            | Reply::Revoked => {}
        }
    }

    /// To be called once a second.
    pub fn on_second(&mut self) {
        self.interrupted_for.values_mut().for_each(|seconds| *seconds += 1);
        let is_overdue = |order: &u64| self.interrupted_for[order] > INTERRUPTED_SECONDS_MAX;
        for order in self.interrupted_for.keys().copied().filter(is_overdue).collect::<Vec<_>>() {
            if self.state.calls.get(&order).is_some_and(|call| !matches!(call.work, Work::Lock { .. })) {
                self.withdraw(order);
            }
        }
    }

    /// With `all_records`, the records replace all that were stored before.
    pub fn take_effects(&mut self, all_records: bool) -> Effects {
        let mut effects = std::mem::take(&mut self.effects);
        let has_head_changed = std::mem::take(&mut self.has_head_changed) || !effects.replies.is_empty();
        self.state.head.replies = effects.replies;
        effects.records = self.state.take_records(all_records, has_head_changed);
        effects.replies = std::mem::take(&mut self.state.head.replies);
        effects
    }

    fn on_welcome(&mut self) {
        (self.is_served, self.state.head.is_established, self.has_head_changed) = (true, true, true);
        self.effects.requests.extend(self.handles_of.keys().map(|node| Request::Reopen { node: *node }));
        for (node, locks) in self.state.locks.iter() {
            let reclaim = |((), lock): &((), Lock)| Request::Reclaim { node: Node(*node), lock: *lock };
            self.effects.requests.extend(locks.all().iter().map(reclaim));
        }
        self.start_again();
        self.effects.requests.push(Request::Resumed);
    }

    /// Others may have got the locks of the session, so no write of it may arrive any more. The mount goes on with a new
    /// session.
    fn on_ended(&mut self) {
        let written = self.state.payloads.keys().filter_map(|order| self.state.calls[order].file());
        let locked: Vec<u64> = self.state.locks.keys().copied().collect();
        for node in written.chain(locked.iter().copied().map(Node)).collect::<BTreeSet<_>>() {
            self.change_handles(node, |handle| handle.is_broken = true);
        }
        locked.iter().for_each(|node| drop(self.state.locks.remove(*node)));
        // A lock may guard any change, such as the removal of a journal.
        self.fail_calls(Errno::IO, |call| match call.work {
            Work::Write { .. } => true,
            Work::Change { .. } => call.ticket.is_some() || !locked.is_empty(),
            _ => false,
        });
        let head = &mut self.state.head;
        (head.session.0, head.is_established, self.has_head_changed) = (head.session.0.wrapping_add(1), false, true);
        self.on_connected();
    }

    /// Fails these calls while no server has any, and starts the others again.
    fn fail_calls(&mut self, errno: Errno, has_to_fail: impl Fn(&Call) -> bool) {
        let failing = self.state.calls.iter().filter(|(_, call)| has_to_fail(call));
        for order in failing.map(|(order, _)| *order).collect::<Vec<_>>() {
            self.finish(order, Answer::Error(errno));
        }
        self.start_again();
    }

    /// Removes a call, and replies if the kernel waits for it.
    fn finish(&mut self, order: u64, answer: Answer) {
        let call = self.state.calls.remove(order).expect("a call ends once");
        self.interrupted_for.remove(&order);
        self.write_bytes -= self.state.payloads.remove(order).map_or(0, |data| data.len() + WRITE_OVERHEAD_BYTES);
        if let (Work::Open, Answer::Error(_), Some((handle, _))) = (&call.work, &answer, call.handle) {
            self.close_handle(handle);
        }
        let is_repeatable = matches!(call.work, Work::Query { .. });
        let replies = if is_repeatable { &mut self.effects.early_replies } else { &mut self.effects.replies };
        replies.extend(call.unique.map(|unique| (unique, answer)));
    }

    fn open_handle(&mut self, number: u64, handle: Handle) {
        self.handles_of.entry(handle.node).or_default().insert(number);
        self.state.handles.insert(number, handle);
    }

    fn close_handle(&mut self, number: u64) {
        let Some(Handle { node, .. }) = self.state.handles.remove(number) else { return };
        let handles = self.handles_of.get_mut(&node).expect("every handle is listed");
        handles.remove(&number);
        if handles.is_empty() {
            self.handles_of.remove(&node);
            self.effects.requests.extend(self.is_served.then_some(Request::Close { node }));
        }
    }

    fn change_handles(&mut self, node: Node, change: impl Fn(&mut Handle)) {
        for number in self.handles_of.get(&node).into_iter().flatten() {
            change(self.state.handles.change(*number).expect("only handles are listed"));
        }
    }
}
