//! How a gRPC status describes a refusal: a stable reason code for programs, and the address of the leader.
//!
//! Both are text in the metadata, so that any client can read them without our message types.

use holdfast_reasons::{Reason, ReasonCode};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

/// Metadata key of the reason code, such as `NoPlacement`.
pub const REASON_KEY: &str = "holdfast-reason";
/// Metadata key of the leader hint: node id, a space, API address.
pub const LEADER_KEY: &str = "holdfast-leader";

/// Maximum length of the message in a status. Peers limit the size of headers (16 KiB by default), and percent-encoding
/// may triple the length of a text.
const MESSAGE_BYTES_MAX: usize = 2048;

/// The leader of the requested object, as far as the refusing node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// Node identifier as text.
    pub node_id: String,
    pub api_address: String,
}

/// Returns a status with a reason code for programs.
pub fn refuse(code: Code, reason: Reason, message: &str) -> Status {
    let mut status = Status::new(code, shorten(message));
    status.metadata_mut().insert(REASON_KEY, MetadataValue::from_static(reason.code()));
    status
}

/// Passes on the refusal of another node, with another message and without the leader hint: that names the leader for
/// our request, not for the request of our client. `otherwise`: the reason if the other node gave none.
pub fn pass_on(refusal: &Status, otherwise: Reason, message: &str) -> Status {
    let mut status = refuse(refusal.code(), otherwise, message);
    // A newer node may have reasons that this one does not know, so the text is copied.
    if let Some(reason) = refusal.metadata().get(REASON_KEY) {
        status.metadata_mut().insert(REASON_KEY, reason.clone());
    }
    status
}

/// Refuses a request because this node is not the leader. The code is UNAVAILABLE, so that clients that ignore the hint
/// try again. `what` is the object that another node leads: `the metadata plane` or `the volume`.
pub fn not_leader(what: &str, leader: Option<&LeaderHint>) -> Status {
    let Some(hint) = leader else {
        return refuse(Code::Unavailable, Reason::NotLeader, &format!("this node knows no leader of {what}"));
    };
    let message = format!("{what} is led by node {} at {}", hint.node_id, hint.api_address);
    let mut status = refuse(Code::Unavailable, Reason::NotLeader, &message);
    if let Ok(value) = MetadataValue::<Ascii>::try_from(format!("{} {}", hint.node_id, hint.api_address)) {
        status.metadata_mut().insert(LEADER_KEY, value);
    }
    status
}

/// Returns the reason code, or `None` if the status did not come from a storage node.
pub fn reason(status: &Status) -> Option<ReasonCode> {
    status.metadata().get(REASON_KEY)?.to_str().ok().map(ReasonCode::parse)
}

/// Returns the leader to ask instead, or `None` if the refusal has another reason or the leader is not known.
pub fn leader(status: &Status) -> Option<LeaderHint> {
    let (node_id, api_address) = status.metadata().get(LEADER_KEY)?.to_str().ok()?.split_once(' ')?;
    if node_id.is_empty() || api_address.is_empty() {
        return None;
    }
    Some(LeaderHint { node_id: node_id.to_owned(), api_address: api_address.to_owned() })
}

fn shorten(message: &str) -> String {
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.to_owned();
    }
    let mut end = MESSAGE_BYTES_MAX;
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}...", &message[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts the status to headers and back, as on its way to a client.
    fn over_the_wire(status: Status) -> Status {
        let response: tonic::codegen::http::Response<()> = status.into_http();
        Status::from_header_map(response.headers()).expect("a status is in the headers")
    }

    #[test]
    fn reason_and_leader_survive_the_wire() {
        let hint = LeaderHint { node_id: "00000000-0000-0000-0000-000000000001".into(), api_address: "n1:7001".into() };
        let status = over_the_wire(not_leader("the volume", Some(&hint)));
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(reason(&status), Some(Reason::NotLeader.into()));
        assert_eq!(leader(&status), Some(hint));
        assert_eq!(leader(&over_the_wire(not_leader("the volume", None))), None);
        assert_eq!(reason(&Status::internal("not ours")), None);
    }

    #[test]
    fn a_refusal_is_passed_on_with_its_reason_and_without_the_leader() {
        let hint = LeaderHint { node_id: "id".into(), api_address: "n1:7001".into() };
        let mut refusal = over_the_wire(not_leader("the volume", Some(&hint)));
        let passed_on = |refusal: &Status| over_the_wire(pass_on(refusal, Reason::Refused, "volume v: no"));
        assert_eq!(
            (reason(&passed_on(&refusal)), leader(&passed_on(&refusal))),
            (Some(Reason::NotLeader.into()), None)
        );
        refusal.metadata_mut().insert(REASON_KEY, "OfTheNextVersion".parse().expect("ascii"));
        assert_eq!(reason(&passed_on(&refusal)), Some(ReasonCode::Unknown("OfTheNextVersion".into())));
        assert_eq!(reason(&passed_on(&Status::internal("not ours"))), Some(Reason::Refused.into()));
    }

    #[test]
    fn long_messages_are_cut() {
        let status = over_the_wire(refuse(Code::ResourceExhausted, Reason::NoSpace, &"é".repeat(5000)));
        assert!(status.message().len() <= MESSAGE_BYTES_MAX + 3);
        assert!(status.message().ends_with("..."));
    }

    #[test]
    fn a_malformed_hint_is_none() {
        for text in ["", " ", "id", "id ", " n1:1"] {
            let mut status = Status::unavailable("x");
            status.metadata_mut().insert(LEADER_KEY, text.parse().expect("ascii"));
            assert_eq!(leader(&status), None, "{text:?}");
        }
    }
}
