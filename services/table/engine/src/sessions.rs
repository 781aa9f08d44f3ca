//! The sessions of gateways, which make a change take effect once.
//!
//! A gateway makes one change at a time in each slot, with rising numbers, and repeats it at the same part until it has an
//! answer. The part searches for the stored answer before it checks who owns the item, so sessions never move.
//!
//! An answer may have a whole item, and many of those would fill a part. So a gateway releases each long answer that it has
//! received, and its further changes wait for that if space is short.

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::bugs;
use crate::encoding::{Blob, encode, hash};
use crate::error::{Refusal, Reply, encode_refusal};
use crate::part::{Part, Run};
use crate::rows::{LONG_ANSWERS, SESSIONS, SLOTS};
use crate::stored::{Slot, Turn};

/// In one session.
pub const SLOTS_MAX: u16 = 256;
/// Shorter answers take at most 1 MiB in a session.
pub const LONG_ANSWER_BYTES_MIN: usize = 4 << 10;
/// In a part that is half full, the long answers of a session take this fraction of the quota, and one more answer.
const LONG_ANSWERS_SHARE: u64 = 64;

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

    /// Whether its slot still has the answer of this turn.
    pub(crate) fn is_latest_turn(&self, turn: Turn) -> Reply<bool> {
        Ok(self.get(SLOTS, &(turn.session, turn.slot))?.is_some_and(|slot| slot.number == turn.number))
    }

    pub(crate) fn check_room_for_answer(&self, turn: Turn, answer: &[u8]) -> Reply<()> {
        let quota_bytes = self.context.room.quota_bytes;
        if long_bytes_of(answer) > 0
            && self.state.used_bytes > quota_bytes / 2
            && self.get(LONG_ANSWERS, &turn.session)?.is_some_and(|bytes| bytes > quota_bytes / LONG_ANSWERS_SHARE)
        {
            return Err(Refusal::AwaitsPart(self.context.part));
        }
        Ok(())
    }

    pub(crate) fn store_answer(&mut self, turn: Turn, answer: Vec<u8>) -> Reply<()> {
        let former_bytes = self.get(SLOTS, &(turn.session, turn.slot))?.map_or(0, |slot| long_bytes_of(&slot.answer.0));
        let new_bytes = long_bytes_of(&answer);
        if new_bytes != former_bytes {
            match self.get(LONG_ANSWERS, &turn.session)?.unwrap_or(0).saturating_sub(former_bytes) + new_bytes {
                0 => self.delete(LONG_ANSWERS, &turn.session)?,
                total_bytes => self.put(LONG_ANSWERS, &turn.session, &total_bytes)?,
            }
        }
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
        part.delete(LONG_ANSWERS, &self.0)?;
        part.delete(SESSIONS, &self.0)
    }
}

/// Frees the space of an answer that the gateway has received. A late copy of its request still has no effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReleaseAnswer(pub Turn);

impl Run for ReleaseAnswer {
    type Answer = ();

    fn run(&self, part: &mut Part<'_>) -> Reply<()> {
        let turn = self.0;
        if part.is_latest_turn(turn)? {
            part.store_answer(turn, encode_refusal(Refusal::Again))?;
        }
        Ok(())
    }
}

fn long_bytes_of(answer: &[u8]) -> u64 {
    if answer.len() < LONG_ANSWER_BYTES_MIN { 0 } else { answer.len() as u64 }
}
