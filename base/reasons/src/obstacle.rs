//! [`Obstacle`]: a reason with its cause.

use crate::Reason;

/// Why an object is not ready, or the site of a mirror is not where its intent wants it. That can be work that is under way.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Obstacle {
    pub reason: Reason,
    pub message: String,
}

impl Obstacle {
    pub fn new(reason: Reason, message: impl ToString) -> Obstacle {
        Obstacle { reason, message: message.to_string() }
    }

    /// Gives any error this reason.
    pub fn of<E: ToString>(reason: Reason) -> impl Fn(E) -> Obstacle {
        move |error| Obstacle::new(reason, error)
    }
}
