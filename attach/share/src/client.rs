//! [`Client`]: its state, the life of its session, and its effects. The modules below have the way of a call: from the
//! kernel, to the server, and back.

mod answers;
mod interrupts;
mod kernel;
mod leases;
mod new_files;
mod pages;
mod sending;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use holdfast_attach_fuse::tree::{Answer, Validity};
use holdfast_wire_share::file::{Attributes, Node};
use holdfast_wire_share::lease::{Item, TERM};
use holdfast_wire_share::lock::{Lock, Owner};
use holdfast_wire_share::message::{Hello, Reply, Request, SessionId};
use holdfast_wire_share::{DecodeError, Errno, VERSION_MIN};
use lru::LruCache;

use self::interrupts::Waits;
use self::leases::Recalls;
use self::new_files::NewFiles;
use self::pages::{PageDrop, Pages};
use crate::cache::Cache;
use crate::file_queue::FileQueue;
use crate::state::{Call, Handle, Key, Records, State, WRITE_SLOT, Work};

/// Writes return before the server has them while those without an answer weigh no more than this.
const WRITE_BEHIND_BYTES: usize = 16 << 20;
/// Beyond this weight of writes, no request of the kernel is read.
const WRITE_BYTES_MAX: usize = 64 << 20;
/// What a write weighs besides its data.
const WRITE_OVERHEAD_BYTES: usize = 256;
/// What a write may take of the share besides its data: two blocks that it only begins.
const WRITE_OVERHEAD_SPACE_BYTES: usize = 8192;
/// The most directories and FIFOs whose last attributes are kept.
const SPECIAL_FILES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 14).expect("it is not zero");

#[derive(Clone, Debug, Default)]
pub struct Options {
    pub volume: u128,
    pub host: String,
    /// See [`Hello::epoch`].
    pub epoch: Option<u64>,
    /// The kernel keeps names and attributes for at most this long. With zero, the client keeps none either.
    pub cached_for: Duration,
    /// The mount was made with ACLs. Otherwise a kernel before Linux 6.2 lets any user set them.
    pub has_acls: bool,
}

/// What the driver has to do, in the order of the fields, before it passes the next request of the kernel.
#[derive(Debug, Default)]
pub struct Effects {
    /// Replies that the next agent could get again.
    pub early_replies: Vec<KernelReply>,
    pub records: Records,
    pub replies: Vec<KernelReply>,
    pub requests: Vec<Request>,
    /// Notifications for the kernel, each with a number for [`Client::on_notified`]. One that blocks must not delay others.
    pub notifications: Vec<(u64, Answer)>,
}

#[derive(Debug)]
pub struct KernelReply {
    pub unique: u64,
    pub answer: Answer,
    pub validity: Validity,
}

/// One mount of a share.
#[derive(Debug)]
pub struct Client {
    options: Options,
    state: State,
    now: Duration,
    /// The server of the present or the last connection grants leases, and knows the other calls of version 2.
    has_version_2: bool,
    /// The server at the other end of the present connection has welcomed the session.
    is_served: bool,
    /// How far each call is; all of it follows from `state` again when a connection ends.
    progress: Progress,
    /// The handles of each open file.
    handles_of: BTreeMap<Node, BTreeSet<u64>>,
    pages: Pages,
    /// The open files that the server knows, and those that were opened under a lease since the last report.
    reported_files: BTreeSet<Node>,
    unreported_files: BTreeSet<Node>,
    cache: Cache,
    /// Until then, the kernel may have what a former connection or agent has given it.
    former_term_ends_at: Duration,
    recalls: Recalls,
    new_files: NewFiles,
    /// The last attributes of the directories and FIFOs in the kernel, which opens those without a request to the server.
    special_files: LruCache<Node, Attributes>,
    /// The process of each owner of locks.
    lock_processes: BTreeMap<(Node, Owner), u32>,
    /// The notifications that the driver has not finished, by their numbers.
    notifications: BTreeMap<u64, Notified>,
    last_notification: u64,
    waits: Waits,
    /// See [`Reply::Space`].
    allowance_bytes: u64,
    /// The weight of the writes without an answer.
    write_bytes: usize,
    has_head_changed: bool,
    effects: Effects,
}

/// What waits for a notification.
#[derive(Debug)]
enum Notified {
    /// If the kernel does not know the file, a reply that is valid until that time may still be on its way.
    Recall {
        number: u64,
        if_unknown_until: Duration,
    },
    Pages(PageDrop),
}

/// A group is one call, or several writes that are sent as one. Its first order is its identifier.
#[derive(Debug, Default)]
struct Progress {
    files: BTreeMap<Node, FileQueue>,
    /// The calls that wait for the earlier writes to all files.
    awaiting_writes: BTreeSet<u64>,
    awaiting_slot: VecDeque<Vec<u64>>,
    awaiting_window: VecDeque<Vec<u64>>,
    sent: BTreeMap<u64, Sent>,
    /// The weight of the `sent` that count for the window.
    window_bytes: usize,
    /// The slots of the tickets in `state`.
    busy_slots: BTreeSet<u8>,
    /// The removals and renames among the `sent`.
    removals: BTreeSet<u64>,
    /// The reads beyond the end of their files whose replies wait.
    empty_reads: BTreeSet<u64>,
    /// The calls are sorted into their queues, and none is sent yet.
    is_starting: bool,
}

#[derive(Debug)]
struct Sent {
    group: Vec<u64>,
    sent_at: Duration,
    window_bytes: usize,
    /// The lock that was asked for.
    lock: Option<Lock>,
}

impl KernelReply {
    /// The kernel keeps nothing of it.
    fn new(unique: u64, answer: Answer) -> KernelReply {
        KernelReply { unique, answer, validity: Validity::default() }
    }
}

impl Client {
    /// `session` is random.
    pub fn new(options: Options, session: SessionId) -> Client {
        let mut state = State::default();
        state.head.session = session;
        Client::with_state(options, state, Duration::ZERO)
    }

    /// Continues where the agent that stored these records has ended.
    ///
    /// # Errors
    /// They are of another version.
    pub fn restore(options: Options, records: BTreeMap<Key, Bytes>, now: Duration) -> Result<Client, DecodeError> {
        Ok(Client::with_state(options, State::restore(records)?, now))
    }

    fn with_state(options: Options, mut state: State, now: Duration) -> Client {
        let mut handles_of: BTreeMap<Node, BTreeSet<u64>> = BTreeMap::new();
        state
            .handles
            .iter()
            .for_each(|(number, handle)| _ = handles_of.entry(handle.node).or_default().insert(*number));
        let replies = state.head.replies.drain(..).map(|(unique, answer)| KernelReply::new(unique, answer)).collect();
        let mut client = Client {
            options,
            is_served: false,
            progress: Progress::default(),
            now,
            has_version_2: true,
            pages: Pages::new(handles_of.keys().copied()),
            handles_of,
            reported_files: BTreeSet::new(),
            unreported_files: BTreeSet::new(),
            cache: Cache::new(),
            former_term_ends_at: now + TERM,
            recalls: Recalls::new(),
            new_files: NewFiles::new(),
            special_files: LruCache::new(SPECIAL_FILES_MAX),
            lock_processes: BTreeMap::new(),
            notifications: BTreeMap::new(),
            last_notification: 0,
            waits: Waits::default(),
            allowance_bytes: u64::MAX,
            write_bytes: state.payloads.values().map(|data| data.len() + WRITE_OVERHEAD_BYTES).sum(),
            has_head_changed: true,
            effects: Effects { replies, ..Effects::default() },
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

    /// When [`Client::on_time`] has to be called at the latest.
    pub fn deadline(&self) -> Option<Duration> {
        self.recall_deadline().into_iter().chain(self.new_file_deadline()).min()
    }

    /// To be called after a request of the kernel has been read, and before it is passed. The clock must also count while
    /// the host is suspended.
    pub fn on_time(&mut self, now: Duration) {
        self.now = now;
        self.confirm_recalls();
        self.end_new_files(now);
    }

    /// `version` is that of the protocol on the new connection.
    pub fn on_connected(&mut self, version: u16) {
        assert!(!self.is_served, "the former connection has ended");
        self.has_version_2 = version > VERSION_MIN;
        self.send_hello();
    }

    /// The requests that the driver has not sent yet are void.
    pub fn on_disconnected(&mut self) {
        self.is_served = false;
        self.effects.requests.clear();
        self.forget_leases();
        self.new_files.clear();
        self.pages.on_disconnected();
        // If the lock was granted meanwhile, the server forgets that when the session reports its locks again.
        self.fail_calls(Errno::INTR, |call| call.is_interrupted && call.takes_lock());
    }

    pub fn on_reply(&mut self, reply: Reply) {
        match reply {
            Reply::Welcome if !self.is_served => self.on_welcome(),
            Reply::Ended if !self.is_served => self.on_ended(),
            Reply::Answer { id, result } => self.on_answer(id, result),
            Reply::LeasedAnswer { id, result, lease } => {
                self.on_lease(id, &result, lease);
                self.on_answer(id, result);
            }
            Reply::Recall { number, items } => self.on_recall(number, items),
            Reply::Changed { items } => self.on_own_change(&items),
            Reply::Space { bytes } => self.allowance_bytes = bytes,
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
        self.cache.on_second(self.now);
        self.end_overdue_waits();
    }

    /// The driver has written the notification with this number. `is_known`: the kernel had the file or the name.
    pub fn on_notified(&mut self, number: u64, is_known: bool) {
        match self.notifications.remove(&number) {
            Some(Notified::Recall { number, .. }) if is_known => self.on_recall_notified(number, Duration::ZERO),
            Some(Notified::Recall { number, if_unknown_until }) => self.on_recall_notified(number, if_unknown_until),
            Some(Notified::Pages(page_drop)) => self.on_pages_notified(page_drop),
            None => {}
        }
    }

    /// With `all_records`, the records replace all that were stored before.
    pub fn take_effects(&mut self, all_records: bool) -> Effects {
        let mut effects = std::mem::take(&mut self.effects);
        let has_head_changed = std::mem::take(&mut self.has_head_changed) || !effects.replies.is_empty();
        self.state.head.replies = effects.replies.iter().map(|reply| (reply.unique, reply.answer.clone())).collect();
        effects.records = self.state.take_records(all_records, has_head_changed);
        effects
    }

    fn send_hello(&mut self) {
        let Options { volume, host, epoch, .. } = self.options.clone();
        let head = &self.state.head;
        let hello = Hello { volume, host, session: head.session, is_new: !head.is_established, epoch };
        self.effects.requests.push(Request::Hello(hello));
    }

    /// A new file may have lost its name.
    fn on_own_change(&mut self, items: &[Item]) {
        self.cache.on_own_change(items);
        if items.iter().any(|item| matches!(item, Item::Name(..))) {
            for node in items.iter().filter_map(Item::node) {
                self.end_new_file(node);
            }
        }
    }

    fn on_welcome(&mut self) {
        self.is_served = true;
        self.state.head.is_established = true;
        self.has_head_changed = true;
        if !self.has_version_2 {
            self.allowance_bytes = u64::MAX;
            for order in self.state.payloads.keys() {
                let write = self.state.calls.change(*order).expect("a payload has a call");
                write.ticket.take_if(|ticket| ticket.slot == WRITE_SLOT);
            }
        }
        self.unreported_files.extend(self.handles_of.keys());
        self.report_open_files();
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
            Work::Write { .. } | Work::LateAttributes { .. } => true,
            Work::Change { .. } => call.ticket.is_some() || !locked.is_empty(),
            _ => false,
        });
        let head = &mut self.state.head;
        head.session.0 = head.session.0.wrapping_add(1);
        head.is_established = false;
        self.has_head_changed = true;
        self.send_hello();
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
        self.write_bytes -= self.state.payloads.remove(order).map_or(0, |data| data.len() + WRITE_OVERHEAD_BYTES);
        if let (Work::Open, Answer::Error(_), Some((handle, _))) = (&call.work, &answer, call.handle) {
            self.close_handle(handle);
        }
        self.reply(&call, answer);
        self.on_call_ended(order);
    }

    fn reply(&mut self, call: &Call, answer: Answer) {
        let Some(unique) = call.unique else { return };
        let validity = self.lend(&call.work, &answer);
        let is_repeatable = matches!(call.work, Work::Query { .. });
        let replies = if is_repeatable { &mut self.effects.early_replies } else { &mut self.effects.replies };
        replies.push(KernelReply { unique, answer, validity });
    }

    /// The server has answered the call, and this is left to do.
    fn continue_as(&mut self, order: u64, work: Work) {
        let call = self.state.calls.change(order).expect("the caller has the call");
        call.work = work;
        call.ticket = None;
        self.dispatch(vec![order]);
    }

    fn notify(&mut self, notification: Answer, notified: Notified) {
        self.last_notification += 1;
        self.notifications.insert(self.last_notification, notified);
        self.effects.notifications.push((self.last_notification, notification));
    }

    /// Whether a further write of this length may return before the server has it.
    fn may_write_behind(&self, length: usize) -> bool {
        let weight = self.write_bytes + length + WRITE_OVERHEAD_BYTES;
        let space_bytes = weight + (self.state.payloads.len() + 1) * WRITE_OVERHEAD_SPACE_BYTES;
        weight <= WRITE_BEHIND_BYTES && space_bytes as u64 <= self.allowance_bytes
    }

    fn open_handle(&mut self, number: u64, handle: Handle) {
        self.pages.on_opened(handle.node);
        self.handles_of.entry(handle.node).or_default().insert(number);
        self.state.handles.insert(number, handle);
    }

    fn close_handle(&mut self, number: u64) {
        let Some(Handle { node, owners, .. }) = self.state.handles.remove(number) else { return };
        owners.into_iter().for_each(|owner| _ = self.lock_processes.remove(&(node, owner)));
        let handles = self.handles_of.get_mut(&node).expect("every handle is listed");
        handles.remove(&number);
        if handles.is_empty() {
            self.handles_of.remove(&node);
            self.pages.on_closed(node);
            self.unreported_files.remove(&node);
            self.effects.requests.extend(self.reported_files.take(&node).map(|node| Request::Close { node }));
        }
    }

    fn change_handles(&mut self, node: Node, change: impl Fn(&mut Handle)) {
        for number in self.handles_of.get(&node).into_iter().flatten() {
            change(self.state.handles.change(*number).expect("only handles are listed"));
        }
    }
}
