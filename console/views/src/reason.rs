//! [`Reason`]: a problem, and what to do about it.

use holdfast_reasons::Place;
use holdfast_wire_api::v1;
use serde::Serialize;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Reason {
    pub code: String,
    pub message: String,
    /// May be empty; see [`Reason::remedy`].
    pub action: String,
    /// `KIND/NAME`, or empty.
    pub subject: String,
}

impl From<&v1::Reason> for Reason {
    fn from(reason: &v1::Reason) -> Reason {
        Reason {
            code: reason.code.clone(),
            message: reason.message.clone(),
            action: reason.action.clone(),
            subject: reason.subject.clone(),
        }
    }
}

impl Reason {
    /// What to do. If the node names no action, that is the general one of the code. `None`: the code is that of a newer
    /// version.
    pub fn remedy(&self) -> Option<&str> {
        if !self.action.is_empty() {
            return Some(&self.action);
        }
        let known: holdfast_reasons::Reason = self.code.parse().ok()?;
        Some(known.meaning_at(Place::Explain).action)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_without_an_action_gets_the_general_one_of_its_code() {
        let reason =
            |code: &str, action: &str| Reason { code: code.into(), action: action.into(), ..Reason::default() };
        let general = holdfast_reasons::Reason::Resizing.meaning_at(Place::Explain).action;
        assert_eq!(reason("Resizing", "").remedy(), Some(general));
        assert_eq!(reason("Resizing", "start node n1").remedy(), Some("start node n1"));
        assert_eq!(reason("OfTheNextVersion", "").remedy(), None);
    }
}
