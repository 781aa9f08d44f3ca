//! [`History`]: the one sequence of states that all clients together may see.

use crate::volume::Map;

/// Each transaction counts itself in this row, so a state names its place in the history.
pub const NUMBER: &[u8] = b"number";

pub struct History {
    /// The state after each transaction, up to the latest one of the present holder.
    states: Vec<Map>,
    /// The latest state that an acknowledgement or a read has revealed.
    revealed: usize,
}

impl History {
    pub fn new() -> History {
        History { states: vec![Map::new()], revealed: 0 }
    }

    pub fn revealed(&self) -> usize {
        self.revealed
    }

    pub fn on_commit(&mut self, state: Map) {
        self.states.push(state);
    }

    /// `floor`: what had been revealed when the question came.
    pub fn on_answer(&mut self, state: &Map, floor: usize) {
        let number = number_of(state);
        assert!(self.states.get(number) == Some(state), "an answer shows a state {number} that is not in the history");
        assert!(number >= floor, "a stale answer shows the state {number} after {floor} was revealed");
        self.revealed = self.revealed.max(number);
    }

    pub fn on_take_over(&mut self, state: &Map) {
        let (number, revealed) = (number_of(state), self.revealed);
        assert!(self.states.get(number) == Some(state), "the replay gives no prefix of the transactions");
        assert!(number >= revealed, "the replay ends at the state {number}, and {revealed} was revealed");
        self.states.truncate(number + 1);
    }
}

pub fn number_of(state: &Map) -> usize {
    state.get(NUMBER).map_or(0, |number| u64::from_le_bytes(number[..].try_into().unwrap()) as usize)
}
