//! [`Places`]: a limited number of places for connections. A new connection never waits for one.

use std::collections::VecDeque;

use tokio::task::AbortHandle;

/// Tasks that serve unauthenticated connections. If all places are taken, a new connection replaces the oldest one. So
/// idle connections cannot block others.
pub struct Places {
    tasks: VecDeque<AbortHandle>,
    max: usize,
}

impl Places {
    /// `max` must not be zero.
    pub fn new(max: usize) -> Places {
        Places { tasks: VecDeque::with_capacity(max), max }
    }

    pub fn give(&mut self, task: AbortHandle) {
        self.tasks.retain(|task| !task.is_finished());
        if self.tasks.len() >= self.max
            && let Some(oldest) = self.tasks.pop_front()
        {
            oldest.abort();
        }
        self.tasks.push_back(task);
    }
}
