//! The sessions of gateways. A session has the segments that its gateway writes to, and the answers to its latest changes.
//!
//! A gateway makes one change at a time in each slot, with rising numbers. The index keeps the last answer of a slot, so a
//! repetition gets that answer, and a copy of an earlier change that arrives late is refused.

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::error::{Code, Result};
use crate::rows::{ANSWERS, GRANTED, SESSIONS};
use crate::store::{Run, Store};
use crate::stored::{Grant, Millis, StoredAnswer};

/// In one call.
pub const GRANTS_MAX: usize = 64;
/// A gateway gets segments ahead of its need only up to this fraction of the free ones.
const SPARE_DIVISOR: u64 = 32;
const STEP_ROWS: usize = 256;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Turn {
    pub session: u64,
    pub slot: u16,
    pub number: u64,
}

impl Store<'_> {
    /// Returns the answer, if the change was made already.
    pub(crate) fn begin_turn(&mut self, turn: Turn) -> Result<Option<Vec<u8>>> {
        let is_open = self.get(SESSIONS, &turn.session)? == Some(false);
        Code::SessionEnded.unless(is_open, "the server was silent for too long: send the request again")?;
        self.session = Some(turn.session);
        let last = self.get(ANSWERS, &(turn.session, turn.slot))?.filter(|_| !bugs::S3_CHANGE_REPEATED.is_planted());
        Code::ServiceUnavailable
            .unless(last.iter().all(|last| last.number <= turn.number), "the change was given up")?;
        Ok(last.filter(|last| last.number == turn.number).map(|last| last.answer))
    }

    pub(crate) fn end_turn(&mut self, turn: Turn, answer: &[u8]) -> Result<()> {
        self.put(ANSWERS, &(turn.session, turn.slot), &StoredAnswer { number: turn.number, answer: answer.to_vec() })
    }
}

/// Returns its identifier and its timeout. A repetition opens another one, which ends by its silence.
#[derive(Debug, Serialize, Deserialize)]
pub struct OpenSession;

impl Run for OpenSession {
    type Answer = (u64, Millis);

    fn run(&self, store: &mut Store<'_>) -> Result<(u64, Millis)> {
        let id = store.new_id();
        store.put(SESSIONS, &id, &false).map(|()| (id, store.state.session_timeout()))
    }
}

/// Gives segments back and asks for others. It needs a turn.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RenewSession {
    /// No further commit will name them.
    pub released: Vec<Grant>,
    /// Writers wait for this many.
    pub needed: usize,
    pub spare: usize,
    /// The parts whose holders do not answer.
    pub avoided: Vec<u8>,
    /// The first segment is to be of one of these parts, unless that would fill them much sooner than the others.
    pub preferred: Vec<u8>,
    pub may_use_reserve: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Renewed {
    pub grants: Vec<Grant>,
    /// There are fewer than needed, and waiting will not help.
    pub is_full: bool,
}

impl Run for RenewSession {
    type Answer = Renewed;

    fn run(&self, store: &mut Store<'_>) -> Result<Renewed> {
        let session = store.session.ok_or_else(|| Code::InvalidRequest.with("a renewal needs a turn"))?;
        for grant in &self.released {
            if store.is_granted(*grant, session)? {
                store.seal(grant.segment)?;
            }
        }
        let available = store.available_segments(self.may_use_reserve);
        let count = (self.needed + self.spare.min((available / SPARE_DIVISOR) as usize)).min(available as usize);
        let (mut grants, mut parts) = (Vec::new(), Vec::new());
        for _ in 0..count.min(GRANTS_MAX) {
            let preferred = if parts.is_empty() { &self.preferred[..] } else { &[] };
            grants.extend(
                store.grant(session, &self.avoided, preferred, &parts)?.inspect(|grant| parts.push(grant.segment.part)),
            );
        }
        let is_full = count < self.needed && store.state.segments() > 0 && !store.is_freeing()?;
        Ok(Renewed { grants, is_full })
    }
}

/// Refuses the changes of a session from now on, and seals some of its segments. Returns whether that is finished.
#[derive(Debug, Serialize, Deserialize)]
pub struct EndSession(pub u64);

impl Run for EndSession {
    type Answer = bool;

    fn run(&self, store: &mut Store<'_>) -> Result<bool> {
        let rows = Span::within(&self.0);
        let (granted, answers) = (store.range(GRANTED, &rows, STEP_ROWS)?, store.range(ANSWERS, &rows, STEP_ROWS)?);
        granted.iter().try_for_each(|((_, segment), ())| store.seal(*segment))?;
        answers.iter().try_for_each(|(key, _)| store.delete(ANSWERS, key))?;
        let is_finished = granted.len().max(answers.len()) < STEP_ROWS;
        if is_finished {
            store.delete(SESSIONS, &self.0)?
        } else {
            store.put(SESSIONS, &self.0, &true)?
        }
        Ok(is_finished)
    }
}

/// Each with whether it has ended.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListSessions;

impl Run for ListSessions {
    type Answer = Vec<(u64, bool)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        store.range(SESSIONS, &Span::ALL, usize::MAX)
    }
}
