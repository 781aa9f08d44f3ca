//! [`Reservation`]: the memory in which a call builds its changes and its response.

use holdfast_keyspace_engine::Allowance;
use holdfast_wire_etcd::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::budget::{Budget, Charge, Priority, ROOM_CHECKED_EVERY, SHORT_BYTES_MAX};

/// A response is there as a structure and encoded.
const RESPONSE_COPIES: usize = 2;
/// Changes are in the transaction, twice in the journal, and in trees that are as large again.
const CHANGES_COPIES: usize = 5;
/// A short request changes no more than this.
const SHORT_CHANGES_BYTES_MAX: usize = 5 * SHORT_BYTES_MAX;
const STEP_BYTES: usize = 16 << 10;

pub(crate) struct Reservation {
    pub budget: Budget,
    /// The work of the server itself is counted, but never refused.
    is_refusable: bool,
    state: Mutex<State>,
}

struct State {
    charge: Charge,
    response_bytes: usize,
    refused_bytes: usize,
}

impl Reservation {
    pub fn of_client(budget: Budget) -> Reservation {
        let state = Mutex::new(State { charge: budget.charge(0), response_bytes: 0, refused_bytes: 0 });
        Reservation { budget, is_refusable: true, state }
    }

    pub fn of_server(budget: Budget) -> Reservation {
        Reservation { is_refusable: false, ..Reservation::of_client(budget) }
    }

    /// The journal counts the changes from now on, or they were dropped.
    pub fn release_changes(&self) {
        let mut state = self.state.lock();
        let bytes = state.charge.bytes().min(RESPONSE_COPIES * state.response_bytes);
        state.charge.set(bytes);
    }

    pub fn release(&self) {
        let mut state = self.state.lock();
        state.response_bytes = 0;
        state.charge.set(0);
    }

    /// Gives all back, and waits until it has what it was refused.
    pub async fn wait(&self, deadline: Instant) -> Result<(), Error> {
        self.release();
        let bytes = std::mem::take(&mut self.state.lock().refused_bytes);
        // Then the journal has refused, which a checkpoint changes.
        if bytes == 0 && Instant::now() < deadline {
            tokio::time::sleep(ROOM_CHECKED_EVERY).await;
            return Ok(());
        }
        let charge = self.budget.wait_for_room(bytes, Priority::LongResponse, deadline).await?;
        self.state.lock().charge = charge;
        Ok(())
    }
}

impl Allowance for Reservation {
    fn reserve(&self, response_bytes: usize, changes_bytes: usize) -> bool {
        if response_bytes <= SHORT_BYTES_MAX && changes_bytes <= SHORT_CHANGES_BYTES_MAX {
            return true;
        }
        let mut state = self.state.lock();
        state.response_bytes = state.response_bytes.max(response_bytes);
        let needed_bytes = RESPONSE_COPIES * response_bytes + CHANGES_COPIES * changes_bytes;
        let bytes = needed_bytes.next_multiple_of(STEP_BYTES).max(state.charge.bytes());
        if !self.is_refusable {
            state.charge.set(bytes);
        } else if state.charge.try_set(bytes, Priority::LongResponse).is_err() {
            state.refused_bytes = bytes;
            return false;
        }
        true
    }
}
