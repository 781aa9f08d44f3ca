//! [`Patience`]: the pauses between the attempts of a request, and their end.

use std::time::Duration;

use holdfast_table_engine::{Refusal, Result};
use tokio::time::{Instant, sleep};

const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// No attempt begins with less time, since the fate of one that is cut short is unknown.
const ATTEMPT_TIME_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

pub(super) struct Patience {
    pub deadline: Instant,
    /// The first is zero, since most refusals name the part to ask next.
    pub next_pause: Duration,
}

impl Patience {
    pub fn new() -> Patience {
        Patience { deadline: Instant::now() + REQUEST_TIME_MAX, next_pause: Duration::ZERO }
    }

    pub async fn pause(&mut self) {
        if !self.next_pause.is_zero() {
            sleep(self.next_pause).await;
        }
        self.next_pause = PAUSE_MAX.min(self.next_pause * 3 / 2 + Duration::from_millis(1));
    }

    /// Fails if the refusal is final, or if there is no time for another attempt.
    pub async fn wait_after(&mut self, refusal: Refusal) -> Result<()> {
        if refusal.is_final() || Instant::now() + ATTEMPT_TIME_MIN >= self.deadline {
            return Err(refusal.into());
        }
        self.pause().await;
        Ok(())
    }
}
