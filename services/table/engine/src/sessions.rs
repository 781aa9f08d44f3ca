//! The sessions of gateways, which make a change take effect once.
//!
//! A gateway makes one change at a time in each slot, with rising numbers, and repeats it at the same part until it has an
//! answer. The part searches for the stored answer before it checks who owns the item, so sessions never move.

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::encoding::{Blob, encode, hash};
use crate::error::{Refusal, Reply};
use crate::part::{Part, Run};
use crate::rows::{SESSIONS, SLOTS};
use crate::stored::{Slot, Turn};

/// In one session.
pub const SLOTS_MAX: u16 = 256;

impl Part<'_> {
    /// Returns the answer, if the change was made already.
    pub(crate) fn begin_turn(&self, turn: Turn) -> Reply<Option<Blob>> {
        match self.get(SLOTS, &(turn.session, turn.slot))? {
            None => self.get(SESSIONS, &turn.session)?.map(|()| None).ok_or(Refusal::SessionEnded),
            Some(slot) if slot.number < turn.number || bugs::TABLES_CHANGE_REPEATED.is_planted() => Ok(None),
            Some(slot) if slot.number == turn.number => Ok(Some(slot.answer)),
            // The gateway has gone on to a later turn, so nobody reads this answer.
            Some(_) => Err(Refusal::SessionEnded),
        }
    }

    pub(crate) fn store_answer(&mut self, turn: Turn, answer: Vec<u8>) -> Reply<()> {
        self.put(SLOTS, &(turn.session, turn.slot), &Slot { number: turn.number, answer: Blob(answer) })
    }
}

/// Returns its identifier. A repetition opens another one, which ends by its silence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OpenSession;

impl Run for OpenSession {
    type Answer = u64;

    fn run(&self, part: &mut Part<'_>) -> Reply<u64> {
        part.state.last_session += 1;
        // A gateway may still have a session from before the volume was set back, with the same count.
        let session = hash(part.context.opening, &encode(&part.state.last_session));
        part.put(SESSIONS, &session, &()).map(|()| session)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListSessions;

impl Run for ListSessions {
    type Answer = Vec<u64>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Vec<u64>> {
        Ok(part.all(SESSIONS)?.into_iter().map(|(session, ())| session).collect())
    }
}

/// Refuses the changes of a session from now on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndSession(pub u64);

impl Run for EndSession {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        for (key, ()) in part.list(SLOTS.keys(), &Span::within(&self.0), u64::MAX)? {
            part.delete(SLOTS, &key)?;
        }
        part.delete(SESSIONS, &self.0)
    }
}
