//! [`Session`]: the segments that a gateway may write to, and the numbers of its changes. A task keeps it alive, asks for
//! segments, and gives them back. It ends when it is idle, so an idle store has no writes of its gateways.

pub(crate) mod packs;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::origin::Origin;
use holdfast_s3_engine::segments::{Grant, full};
use holdfast_s3_engine::sessions::{EndSession, OpenSession, RenewSession, Renewed, Turn};
use holdfast_s3_engine::{Call, Code, Error, Result};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::link::{ANSWER_WITHIN, Link};
use crate::session::packs::Packs;

/// Segments that wait for a writer. More are asked for when half of them are gone.
const SPARE_SEGMENTS: usize = 8;
const RENEWALS_PER_TIMEOUT: u32 = 6;
/// How soon the index learns of a segment that was given back.
const CHECKED_EVERY: Duration = Duration::from_millis(500);
/// While the index is freeing space.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
const AVOIDED_FOR: Duration = Duration::from_secs(10);
const RENEWAL_SLOT: u16 = 0;

pub(crate) struct Session {
    id: u64,
    timeout: Duration,
    /// It is that of compaction.
    may_use_reserve: bool,
    pub link: Link,
    pub packs: Packs,
    state: Mutex<State>,
    released: Arc<Mutex<Vec<Grant>>>,
    needs_segments: Notify,
}

struct State {
    last_number: u64,
    last_slot: u16,
    free_slots: Vec<u16>,
    ready: VecDeque<Lease>,
    /// Each with whether its segment is for a pack.
    waiting: VecDeque<(oneshot::Sender<Result<Lease>>, bool)>,
    /// The parts that packs prefer.
    preferred: Vec<u8>,
    /// By the part, until when.
    avoided: BTreeMap<u8, Instant>,
    users: usize,
    used_at: Instant,
    leased_at: Instant,
    has_ended: bool,
}

/// Keeps the session from ending for being idle.
pub(crate) struct Use(Arc<Session>);

/// A segment of the session. Dropping it gives the segment back.
pub(crate) struct Lease {
    pub grant: Grant,
    released: Arc<Mutex<Vec<Grant>>>,
}

struct Slot<'a>(&'a Session, u16);

impl Session {
    pub async fn open(link: Link, may_use_reserve: bool) -> Result<Arc<Session>> {
        let (id, timeout) = link.ask(&Caller::Server, OpenSession).await?;
        let state = State {
            last_number: 0,
            last_slot: RENEWAL_SLOT,
            free_slots: Vec::new(),
            ready: VecDeque::new(),
            waiting: VecDeque::new(),
            preferred: Vec::new(),
            avoided: BTreeMap::new(),
            users: 0,
            used_at: Instant::now(),
            leased_at: Instant::now(),
            has_ended: false,
        };
        let (timeout, state) = (Duration::from_millis(timeout), Mutex::new(state));
        let (packs, released, needs_segments) = Default::default();
        let session = Arc::new(Session { id, timeout, may_use_reserve, link, packs, state, released, needs_segments });
        tokio::spawn(Arc::clone(&session).keep());
        Ok(session)
    }

    /// `None`: it has ended.
    pub fn enter(self: &Arc<Self>) -> Option<Use> {
        let mut state = self.state();
        state.users += usize::from(!state.has_ended);
        (!state.has_ended).then(|| Use(Arc::clone(self)))
    }

    /// After `ServiceUnavailable` the change may still take effect, once.
    pub async fn change<C: Call>(&self, origin: impl Into<Origin>, call: C) -> Result<C::Answer> {
        let slot = {
            let mut state = self.state();
            let slot = state
                .free_slots
                .pop()
                .or_else(|| state.last_slot.checked_add(1).inspect(|slot| state.last_slot = *slot));
            Slot(self, slot.ok_or_else(|| Code::SlowDown.with("too many changes are under way"))?)
        };
        self.call_in_turn(origin, slot.1, call, ANSWER_WITHIN).await
    }

    pub async fn lease(&self) -> Result<Lease> {
        self.wait_for_lease(false).await
    }

    /// Of a volume that this server holds, if one is at hand. That saves small writes the way to another server.
    pub async fn lease_for_pack(&self) -> Result<Lease> {
        let own_parts = if self.may_use_reserve { Vec::new() } else { self.link.holders.own_parts() };
        self.state().preferred = own_parts;
        self.wait_for_lease(true).await
    }

    async fn wait_for_lease(&self, is_for_pack: bool) -> Result<Lease> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state();
            if state.has_ended {
                return Err(ended());
            }
            state.waiting.push_back((sender, is_for_pack));
            state.leased_at = Instant::now();
            state.hand_out();
            let is_short = state.ready.len() < SPARE_SEGMENTS / 2 || state.lacks_preferred();
            if !state.waiting.is_empty() || !self.may_use_reserve && is_short {
                self.needs_segments.notify_one();
            }
        }
        timeout(ANSWER_WITHIN, receiver).await.map_err(|_| no_space_in_time())?.unwrap_or_else(|_| Err(ended()))
    }

    /// New data goes to other volumes for a while.
    pub fn avoid(&self, part: u8) {
        let mut state = self.state();
        state.avoided.insert(part, Instant::now() + AVOIDED_FOR);
        state.ready.retain(|lease| lease.grant.segment.part != part);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    async fn call_in_turn<C: Call>(
        &self,
        origin: impl Into<Origin>,
        slot: u16,
        call: C,
        within: Duration,
    ) -> Result<C::Answer> {
        let turn = {
            let mut state = self.state();
            state.last_number += 1;
            Turn { session: self.id, slot, number: state.last_number }
        };
        self.link.call_index(origin, Some(turn), call, within).await.map_err(|error| {
            if error.code != Code::SessionEnded {
                return error;
            }
            self.state().end();
            ended()
        })
    }

    async fn keep(self: Arc<Self>) {
        let (interval, mut renewed_at) = (self.timeout / RENEWALS_PER_TIMEOUT, Instant::now());
        loop {
            let needs_segments = timeout(CHECKED_EVERY, self.needs_segments.notified()).await.is_ok();
            let Some(mut renewal) = self.plan_renewal(interval) else { break };
            if !needs_segments {
                renewal.spare = 0;
                if renewal.needed + renewal.released.len() == 0 && renewed_at.elapsed() < interval {
                    continue;
                }
            }
            // Without its answer, nobody here would know of the segments that it has granted. So the session ends then.
            let needed = renewal.needed;
            let Ok(renewed) = self.call_in_turn(&Caller::Server, RENEWAL_SLOT, renewal, 2 * self.timeout).await else {
                break;
            };
            renewed_at = Instant::now();
            if self.on_renewed(renewed, needed) {
                sleep(ASK_AGAIN_AFTER).await;
                self.needs_segments.notify_one();
            }
        }
        self.state().end();
        // If this fails, the index ends the session for its silence.
        let _ = self.link.ask(&Caller::Server, EndSession(self.id)).await;
    }

    /// `None`: the session ends.
    fn plan_renewal(&self, interval: Duration) -> Option<RenewSession> {
        let mut state = self.state();
        state.has_ended |= state.users == 0 && state.used_at.elapsed() >= self.timeout / 2;
        if state.leased_at.elapsed() >= interval {
            state.ready.clear();
        }
        state.waiting.retain(|(waiter, _)| !waiter.is_closed());
        state.avoided.retain(|_, until| *until > Instant::now());
        (!state.has_ended).then(|| RenewSession {
            released: std::mem::take(&mut self.released.lock()),
            needed: state.waiting.len(),
            spare: if self.may_use_reserve { 0 } else { SPARE_SEGMENTS.saturating_sub(state.ready.len()) },
            avoided: state.avoided.keys().copied().collect(),
            preferred: if state.lacks_preferred() { state.preferred.clone() } else { Vec::new() },
            may_use_reserve: self.may_use_reserve,
        })
    }

    /// Returns whether the index had too little, and will have more.
    fn on_renewed(&self, Renewed { grants, is_full }: Renewed, needed: usize) -> bool {
        let (mut state, is_short) = (self.state(), grants.len() < needed);
        state.ready.extend(grants.into_iter().map(|grant| Lease { grant, released: Arc::clone(&self.released) }));
        state.hand_out();
        if is_full {
            state.waiting.drain(..).for_each(|(waiter, _)| _ = waiter.send(Err(full())));
        }
        is_short && !is_full
    }
}

impl State {
    fn hand_out(&mut self) {
        while !self.ready.is_empty()
            && let Some((waiter, is_for_pack)) = self.waiting.pop_front()
        {
            let position = self.preferred_position().filter(|_| is_for_pack).unwrap_or(0);
            let _ = waiter.send(Ok(self.ready.remove(position).expect("there is one")));
        }
    }

    fn lacks_preferred(&self) -> bool {
        !self.preferred.is_empty() && self.preferred_position().is_none()
    }

    fn preferred_position(&self) -> Option<usize> {
        self.ready.iter().position(|lease| self.preferred.contains(&lease.grant.segment.part))
    }

    fn end(&mut self) {
        self.has_ended = true;
        self.waiting.clear();
    }
}

pub(crate) fn no_space_in_time() -> Error {
    Code::ServiceUnavailable.with("the store has granted no space in time; it may be nearly full")
}

fn ended() -> Error {
    Code::ServiceUnavailable.with("the server was cut off from the index of the store: send the request again")
}

impl Clone for Use {
    fn clone(&self) -> Use {
        self.0.state().users += 1;
        Use(Arc::clone(&self.0))
    }
}

impl Deref for Use {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.0
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        let mut state = self.0.state();
        (state.users, state.used_at) = (state.users - 1, Instant::now());
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.released.lock().push(self.grant);
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.state().free_slots.push(self.1);
    }
}
