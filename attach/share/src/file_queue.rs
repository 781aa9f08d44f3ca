//! [`FileQueue`]: the order of the calls about one file, and which of its writes are sent as one.

use std::collections::VecDeque;

use holdfast_wire_share::file::DATA_BYTES_MAX;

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
    /// The group that has left last appends.
    is_appending: bool,
    /// The file is at least this long once its writes have arrived.
    pub end_bytes: u64,
}

impl FileQueue {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.under_way == 0
    }

    /// The next call that may be sent, or the next writes that are sent as one.
    ///
    /// Writes at offsets follow each other at once, because they are sent again in order. An append is alone: it is
    /// exactly once, and a write that was repeated after it could undo it.
    pub fn pop(&mut self, state: &State) -> Option<Vec<u64>> {
        let first = *self.waiting.front()?;
        let Work::Write { offset } = state.calls[&first].work else {
            return (self.under_way == 0).then(|| self.waiting.drain(..1).collect());
        };
        if self.under_way > 0 && (self.is_appending || offset.is_none()) {
            return None;
        }
        let (mut count, mut bytes) = (0, 0);
        for order in self.waiting.iter().take(JOINED_MAX) {
            let (call, length) = (&state.calls[order], state.payloads.get(order).map_or(0, |data| data.len()));
            let continues =
                matches!(call.work, Work::Write { offset: next } if next == offset.map(|at| at + bytes as u64));
            if !continues || call.ticket != state.calls[&first].ticket || count > 0 && bytes + length > DATA_BYTES_MAX {
                break;
            }
            (count, bytes) = (count + 1, bytes + length);
        }
        // While the server is busy with the file anyway, a short write that nobody waits for can still grow.
        let can_grow = count == self.waiting.len() && count < JOINED_MAX && bytes < DATA_BYTES_MAX;
        if self.under_way > 0 && can_grow && state.calls[&self.waiting[count - 1]].unique.is_none() {
            return None;
        }
        (self.under_way, self.is_appending) = (self.under_way + 1, offset.is_none());
        Some(self.waiting.drain(..count).collect())
    }
}
