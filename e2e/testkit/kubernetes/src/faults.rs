//! Requests that fail at random, before or after they took effect.

use crate::dice::Dice;

/// How a request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Refused,
    /// The request took effect, but the caller gets no answer.
    AnswerLost,
}

#[derive(Default)]
pub struct Faults(Option<Dice>);

impl Faults {
    pub fn none() -> Faults {
        Faults(None)
    }

    pub fn with_seed(seed: u64) -> Faults {
        Faults(Some(Dice(seed)))
    }

    /// One request in eight fails.
    pub(crate) fn draw(&mut self) -> Option<Fault> {
        match self.0.as_mut()?.below(16) {
            0 => Some(Fault::Refused),
            1 => Some(Fault::AnswerLost),
            _ => None,
        }
    }
}
