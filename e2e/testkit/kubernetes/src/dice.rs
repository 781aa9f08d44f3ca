//! Random numbers that choose events.

use holdfast_testkit_random::split_mix;

/// The same seed gives the same events.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, limit: u64) -> u64 {
        split_mix(&mut self.0) % limit
    }
}
