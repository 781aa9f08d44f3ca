//! [`PeerShortage`]: how a leader treats a peer that keeps declining the same entry for lack of space.
//!
//! Such a peer answers probes like any other, and each answer would bring it a whole window of entries, for as long as its
//! disk is full. A short shortage, as until a checkpoint ends, changes nothing here, so that the peer catches up at once.

use std::time::Duration;

use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

#[derive(Debug)]
pub(crate) struct PeerShortage {
    /// The entry that the peer declines, and since when.
    index: LogIndex,
    since: Timestamp,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Brief,
    /// The peer gets no entries.
    Pausing,
    /// It gets one append at a time.
    Trying,
}

impl PeerShortage {
    /// Continues `former` if that is about the same entry. A shortage that has lasted for twice the `pause` begins one.
    pub fn declined(former: Option<PeerShortage>, index: LogIndex, now: Timestamp, pause: Duration) -> PeerShortage {
        let since = former.filter(|former| former.index == index).map_or(now, |former| former.since);
        let stage = if now.since(since) >= 2 * pause { Stage::Pausing } else { Stage::Brief };
        PeerShortage { index, since, stage }
    }

    pub fn is_pausing(&self) -> bool {
        self.stage == Stage::Pausing
    }

    pub fn is_lasting(&self) -> bool {
        self.stage != Stage::Brief
    }

    pub fn has_ended_with(&self, submitted: LogIndex) -> bool {
        submitted >= self.index
    }

    pub fn end_pause(&mut self) {
        if self.is_pausing() {
            self.stage = Stage::Trying;
        }
    }
}
