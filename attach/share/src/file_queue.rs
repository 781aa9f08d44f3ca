//! [`FileQueue`]: the order of the calls about one file, and which of its writes are sent as one.

use std::collections::VecDeque;

use holdfast_wire_share::file::{Attributes, DATA_BYTES_MAX, NewAttributes, NewTime};

use crate::state::{State, Work};

/// The most writes that are sent as one.
const JOINED_MAX: usize = 1024;

/// It exists while a file has writes without an answer.
#[derive(Debug, Default)]
pub(crate) struct FileQueue {
    /// The calls that wait for earlier writes, by their order.
    pub waiting: VecDeque<u64>,
    /// The groups of writes that have left `waiting`, and have no answer.
    pub under_way: usize,
    /// The group that has left last is sent as a change.
    is_changing: bool,
    /// The file is at least this long once its writes have arrived.
    pub end_bytes: u64,
    /// Then its size is not known before they have.
    pub has_appends: bool,
    /// The late attributes among its writes, in order.
    pub late_attributes: Vec<NewAttributes>,
}

impl FileQueue {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.under_way == 0
    }

    /// The next call that may be sent, or the next writes that are sent as one.
    ///
    /// Writes at offsets follow each other at once, because they are sent again in order. An append is alone: it is
    /// exactly once, and a write that was repeated after it could undo it.
    pub fn pop(&mut self, state: &State, has_version_2: bool) -> Option<Vec<u64>> {
        let first = &state.calls[self.waiting.front()?];
        if !first.is_write() {
            return (self.under_way == 0).then(|| self.waiting.drain(..1).collect());
        }
        let needs_slot = first.needs_slot(has_version_2);
        if self.under_way > 0 && (self.is_changing || needs_slot) {
            return None;
        }
        let (mut count, bytes) = self.joined_writes(state);
        // While the server is busy with the file anyway, a short write that nobody waits for can still grow.
        let can_grow =
            count == self.waiting.len() && count < JOINED_MAX && bytes < DATA_BYTES_MAX && first.ticket.is_none();
        if self.under_way > 0 && can_grow && state.calls[&self.waiting[count - 1]].unique.is_none() {
            return None;
        }
        if has_version_2 && !needs_slot {
            let following = self.waiting.iter().take(JOINED_MAX).skip(count).map(|order| &state.calls[order]);
            count += following
                .take_while(|call| matches!(call.work, Work::LateAttributes { .. }) && call.ticket == first.ticket)
                .count();
        }
        self.under_way += 1;
        self.is_changing = needs_slot;
        Some(self.waiting.drain(..count.max(1)).collect())
    }

    /// To be called while no write is under way: a call that leaves now may change the same attributes.
    pub fn forget_answered_writes(&mut self, state: &State) {
        if !self.late_attributes.is_empty() {
            self.late_attributes = state.late_attributes(&self.waiting);
        }
    }

    /// The attributes that the file has once its writes have arrived, apart from the times that the server sets.
    pub fn predict(&self, attributes: Attributes) -> Attributes {
        let grown = Attributes { size_bytes: attributes.size_bytes.max(self.end_bytes), ..attributes };
        self.late_attributes.iter().fold(grown, with_changes)
    }

    /// The number and the bytes of the first writes that continue each other.
    fn joined_writes(&self, state: &State) -> (usize, usize) {
        let first = &state.calls[&self.waiting[0]];
        let Work::Write { offset } = first.work else { return (0, 0) };
        let mut count = 0;
        let mut bytes = 0;
        for order in self.waiting.iter().take(JOINED_MAX) {
            let call = &state.calls[order];
            let length = state.payloads.get(order).map_or(0, |data| data.len());
            let continues =
                matches!(call.work, Work::Write { offset: next } if next == offset.map(|at| at + bytes as u64));
            if !continues || call.ticket != first.ticket || count > 0 && bytes + length > DATA_BYTES_MAX {
                break;
            }
            count += 1;
            bytes += length;
        }
        (count, bytes)
    }
}

pub(crate) fn with_changes(attributes: Attributes, new: &NewAttributes) -> Attributes {
    let time = |new, present| if let Some(NewTime::At(time)) = new { time } else { present };
    Attributes {
        mode: new.mode.unwrap_or(attributes.mode),
        user: new.user.unwrap_or(attributes.user),
        group: new.group.unwrap_or(attributes.group),
        accessed: time(new.accessed, attributes.accessed),
        modified: time(new.modified, attributes.modified),
        ..attributes
    }
}
