//! What a part reports about itself.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::Reply;
use crate::part::{Part, Run};
use crate::rows::{CHANNELS, TALLIES};
use crate::stored::{Catalogue, Channel, Size, Tally};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// `None`: the volume is empty.
    pub store_id: Option<u64>,
    pub part: u8,
    pub opening: u64,
    pub is_served: bool,
    pub catalogue: Catalogue,
    pub date_ms: u64,
    pub used_bytes: u64,
    pub quota_bytes: u64,
    pub is_full: bool,
    pub are_disks_full: bool,
    pub locks: u64,
    pub last_transaction: u64,
    /// In how many steps it has given how much to other parts.
    pub steps: u64,
    pub moved_bytes: u64,
    pub expired_items: u64,
    /// By the other part.
    pub channels: BTreeMap<u8, Channel>,
}

impl Report {
    pub fn channel(&self, other_part: u8) -> Channel {
        self.channels.get(&other_part).copied().unwrap_or_default()
    }

    pub fn outbox_bytes(&self) -> u64 {
        self.channels.values().map(|channel| channel.outbox_bytes).sum()
    }
}

impl Part<'_> {
    pub(crate) fn tally_forwarded_update(&mut self, space_id: u64) -> Reply<()> {
        let mut tally = self.get(TALLIES, &space_id)?.unwrap_or_default();
        tally.forwarded_updates += 1;
        self.put(TALLIES, &space_id, &tally)
    }

    /// Counts a change, by which a row with the former bytes has become one with the new bytes. `None` is no row.
    pub(crate) fn tally(&mut self, space_id: u64, former_bytes: Option<u64>, bytes: Option<u64>) -> Reply<()> {
        let mut tally = self.get(TALLIES, &space_id)?.unwrap_or_default();
        let former = Size::of_item(former_bytes);
        tally.size += Size::of_item(bytes);
        tally.size.items = tally.size.items.saturating_sub(former.items);
        tally.size.bytes = tally.size.bytes.saturating_sub(former.bytes);
        tally.changes += 1;
        self.put(TALLIES, &space_id, &tally)
    }
}

/// A part that is not served answers it too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetReport;

impl Run for GetReport {
    type Answer = Report;

    fn run(&self, part: &mut Part<'_>) -> Reply<Report> {
        let state = part.state;
        Ok(Report {
            store_id: state.store_id,
            part: state.part,
            opening: part.context.opening,
            is_served: part.is_served(),
            catalogue: state.catalogue,
            date_ms: state.date_ms,
            used_bytes: state.used_bytes,
            quota_bytes: part.context.room.quota_bytes,
            is_full: part.is_full(),
            are_disks_full: part.context.room.are_disks_full,
            locks: state.locks,
            last_transaction: state.last_transaction,
            steps: state.steps,
            moved_bytes: state.moved_bytes,
            expired_items: state.expired_items,
            channels: part.all(CHANNELS)?.into_iter().collect(),
        })
    }
}

/// One for each of these spaces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetTallies(pub Vec<u64>);

impl Run for GetTallies {
    type Answer = Vec<Tally>;

    fn run(&self, part: &mut Part<'_>) -> Reply<Vec<Tally>> {
        self.0.iter().map(|space_id| Ok(part.get(TALLIES, space_id)?.unwrap_or_default())).collect()
    }
}
