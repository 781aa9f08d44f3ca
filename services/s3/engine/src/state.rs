//! [`State`]: the row that every change writes, and the settings.

use holdfast_service_names::s3::{RESERVED_SEGMENTS, SEGMENT_BYTES};
use serde::{Deserialize, Serialize};

use crate::appended;
use crate::error::Result;
use crate::rows::SETTINGS;
use crate::store::{Run, Store};
use crate::stored::Millis;
pub use crate::stored::{Space, State, StateExtension};

pub const DAY: Millis = 24 * 60 * 60 * 1000;

impl State {
    pub fn day(&self) -> Millis {
        if self.day == 0 { DAY } else { self.day }
    }

    /// A session that was silent for this long ends.
    pub fn session_timeout(&self) -> Millis {
        (self.day() * 3 / 5).min(60_000)
    }

    pub fn segments(&self) -> u64 {
        self.data_volumes.iter().map(|space| u64::from(space.segments)).sum()
    }

    pub fn free_segments(&self) -> u64 {
        self.data_volumes.iter().map(|space| u64::from(space.free)).sum()
    }

    pub fn size_bytes(&self) -> u64 {
        self.segments().saturating_sub(RESERVED_SEGMENTS) * SEGMENT_BYTES
    }

    pub fn free_bytes(&self) -> u64 {
        self.free_segments().saturating_sub(RESERVED_SEGMENTS) * SEGMENT_BYTES
    }

    pub(crate) fn is_fuller_than(&self, percent: u64) -> bool {
        self.free_bytes() * 100 <= self.size_bytes() * (100 - percent)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GetStatus;

#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    pub state: State,
    pub index_quota_bytes: u64,
    pub settings: Option<Vec<u8>>,
    /// `None`: the store has the format 1.
    #[serde(with = "appended")]
    pub extension: Option<StateExtension>,
}

impl Status {
    /// Without the trash, which is emptied as soon as its space is needed.
    pub fn used_bytes(&self) -> u64 {
        let trash_bytes = self.extension.as_ref().map_or(0, |extension| extension.trash_bytes);
        (self.state.size_bytes() - self.state.free_bytes()).saturating_sub(trash_bytes)
    }
}

impl Run for GetStatus {
    type Answer = Status;

    fn run(&self, store: &mut Store<'_>) -> Result<Status> {
        Ok(Status {
            state: store.state.clone(),
            index_quota_bytes: store.context.index_quota_bytes,
            settings: store.get(SETTINGS, &())?,
            extension: store.extension.clone(),
        })
    }
}

/// Replaces the settings. The first one also creates the store.
#[derive(Debug, Serialize, Deserialize)]
pub struct Configure {
    /// For a new store.
    pub store_id: u128,
    pub settings: Vec<u8>,
    pub day: Millis,
}

impl Run for Configure {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        if store.state.store_id == 0 {
            (store.state.store_id, store.state.date) = (self.store_id, store.context.now);
        }
        store.state.day = self.day;
        store.put(SETTINGS, &(), &self.settings)
    }
}

/// Every other change stores the date too.
#[derive(Debug, Serialize, Deserialize)]
pub struct SaveDate;

impl Run for SaveDate {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        store.save_state();
        Ok(())
    }
}

/// Gives the store the format 2, which servers of earlier versions cannot open. A repetition changes nothing.
#[derive(Debug, Serialize, Deserialize)]
pub struct UpgradeFormat;

impl Run for UpgradeFormat {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        if !store.has_format_2() {
            store.begin_format_2();
        }
        Ok(())
    }
}
