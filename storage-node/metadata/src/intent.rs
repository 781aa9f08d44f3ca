//! Intents: instructions of the metadata leader to a node, and the node's answers. They are the body of a control
//! message between nodes.
//!
//! An intent may arrive late, twice or not at all; carrying it out twice has the same result as once. Rules for nodes:
//!
//! * An intent with a lower `revision` than one that the node has received since it started is refused as `Stale`. Only
//!   a leader with a valid lease sends intents, so no intent older than a deletion can reach a node that has restarted
//!   since.
//! * `CreateReplica` for a replica that exists with the same parameters is done already; with others it is a conflict.
//! * `DeleteReplica` names the replica. If the node has another replica of the group, it keeps that one. A replica that
//!   does not exist is deleted already.
//! * The node answers with `Done` only when the result is durable.

use holdfast_types::id::{DiskId, GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::catalogue::{INITIAL_MEMBERS_MAX, InitialMember, Obstacle, Origin};
use crate::load::{Survey, SurveyReply};
use crate::spec::{Description, Name, REPLICAS_MAX};

/// Version of both messages.
pub const INTENT_VERSION: u32 = 1;
/// Longer bodies are refused unread. The largest is a creation with five members, about 1 KiB.
pub const INTENT_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Intent {
    /// The receiver: the shard of one disk of a node, see [`NodeId::of_disk`]. It ignores intents for others. Members
    /// and voters of groups are named in the same way.
    pub node: NodeId,
    /// The catalogue's revision from which the intent was derived.
    pub revision: u64,
    /// The volume's generation from which the intent was derived; returned in the reply.
    pub generation: u64,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    CreateReplica(CreateReplica),
    DeleteReplica(DeleteReplica),
    ResizeGroup(ResizeGroup),
    CreateMetadataReplica(CreateMetadataReplica),
    ChangeMembers(ChangeMembers),
    DescribeGroup(DescribeGroup),
    /// For the other one of two voters, which is to go on alone. It is not answered: `ChangeMembers` shows its success.
    GoOnWithout(Voter),
    CancelChange(CancelChange),
}

/// As [`ChangeMembers`] with the former voters, unless the new replica has a vote: the answer is then `TooLate`. Only a
/// leader with a valid lease gives either answer, because a replica is deleted on its word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CancelChange {
    pub former: ChangeMembers,
    pub new: ReplicaId,
}

/// Asks the leader of a volume to hand over to the replica on another shard. It is not answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HandOver {
    #[serde(with = "group")]
    pub group: GroupId,
    pub to: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateReplica {
    #[serde(with = "group")]
    pub group: GroupId,
    pub replica: ReplicaId,
    pub disk: DiskId,
    /// Voters of the group with their nodes, sorted by replica. For an initial member, all initial members, including
    /// this one. For a replica that is added later, the present voters, without this one; it starts as a learner.
    pub members: Vec<(ReplicaId, NodeId)>,
    pub name: Name,
    /// The size at creation.
    pub size_bytes: u64,
    pub logical_block_bytes: u32,
    /// The snapshot, on the same disk, with which all initial members start instead of an empty volume. A replica that
    /// is added later starts with it if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteReplica {
    #[serde(with = "group")]
    pub group: GroupId,
    pub replica: ReplicaId,
    pub disk: DiskId,
}

/// Sent to every member. The leader proposes the new size; the others answer `NotLeader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeGroup {
    #[serde(with = "group")]
    pub group: GroupId,
    /// A group that is larger keeps its size.
    pub size_bytes: u64,
}

/// Creates a replica of the metadata group that replaces another or is added. It starts empty, as a learner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateMetadataReplica {
    #[serde(with = "group")]
    pub group: GroupId,
    pub replica: ReplicaId,
    pub disk: DiskId,
    /// The present voters, sorted by replica.
    pub members: Vec<(ReplicaId, NodeId)>,
    /// The initial members, from which the state at the beginning of the log is created.
    #[serde(rename = "founding")]
    pub initial_members: Vec<InitialMember>,
}

/// Sent to every member, including replicas that are being added or removed. The leader takes the next step towards
/// exactly these voters; the others answer `NotLeader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeMembers {
    #[serde(with = "group")]
    pub group: GroupId,
    /// Sorted by replica.
    pub voters: Vec<(ReplicaId, NodeId)>,
}

/// Sent to every member. The leader proposes that the group records the description; the others answer `NotLeader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DescribeGroup {
    #[serde(with = "group")]
    pub group: GroupId,
    pub description: Description,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IntentReply {
    /// As in the intent.
    pub generation: u64,
    /// The intent's action, returned so that the reply is complete without the intent.
    pub action: Action,
    pub result: IntentResult,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum IntentResult {
    /// Done, now or before, and durable.
    Done,
    Refused(Obstacle),
    /// The node has received an intent of a newer revision.
    Stale,
    /// Another replica leads the group.
    NotLeader,
    /// The change that was to be cancelled is committed.
    TooLate,
    /// In progress; ask again. `behind`: entries that the awaited learner still lacks; 0 if there is no such learner.
    UnderWay {
        behind: u64,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum IntentError {
    #[error("a control message has {bytes} bytes, more than the limit of 16384")]
    TooLarge { bytes: usize },
    #[error("control message version {version} is newer than this build reads; upgrade the node")]
    UnknownVersion { version: u32 },
    #[error("a control message is damaged or of a newer version")]
    Malformed { source: serde_json::Error },
    #[error("the members of a group are unsorted, too many or none, or do not match the replica")]
    Members,
}

/// The body of a control message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Control {
    Intent(Intent),
    Reply(IntentReply),
    /// An election waits for this voter. A node whose catalogue has it on a lost disk answers with `Lost`.
    Awaited(Voter),
    Lost(Voter),
    Survey(Survey),
    SurveyReply(SurveyReply),
    HandOver(HandOver),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Voter {
    #[serde(with = "group")]
    pub group: GroupId,
    pub replica: ReplicaId,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<C> {
    version: u32,
    control: C,
}

#[derive(Deserialize)]
struct Version {
    version: u32,
}

impl Control {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&Envelope { version: INTENT_VERSION, control: self })
            .expect("control messages are plain structures with textual keys")
    }

    pub fn decode(bytes: &[u8]) -> Result<Control, IntentError> {
        if bytes.len() > INTENT_BYTES_MAX {
            return Err(IntentError::TooLarge { bytes: bytes.len() });
        }
        let malformed = |source| IntentError::Malformed { source };
        let Version { version } = serde_json::from_slice(bytes).map_err(malformed)?;
        if version != INTENT_VERSION {
            return Err(IntentError::UnknownVersion { version });
        }
        let Envelope { control, .. } = serde_json::from_slice::<Envelope<Control>>(bytes).map_err(malformed)?;
        let (node, action) = match &control {
            Control::Intent(intent) => (Some(intent.node), &intent.action),
            Control::Reply(reply) => (None, &reply.action),
            Control::Awaited(_)
            | Control::Lost(_)
            | Control::Survey(_)
            | Control::SurveyReply(_)
            | Control::HandOver(_) => return Ok(control),
        };
        if action.is_sound(node) { Ok(control) } else { Err(IntentError::Members) }
    }
}

impl Action {
    pub fn group(&self) -> GroupId {
        match self {
            Action::CreateReplica(create) => create.group,
            Action::DeleteReplica(delete) => delete.group,
            Action::ResizeGroup(resize) => resize.group,
            Action::CreateMetadataReplica(create) => create.group,
            Action::ChangeMembers(change) => change.group,
            Action::DescribeGroup(describe) => describe.group,
            Action::GoOnWithout(lost) => lost.group,
            Action::CancelChange(cancel) => cancel.former.group,
        }
    }

    /// `node`: the receiver, if it is known.
    fn is_sound(&self, node: Option<NodeId>) -> bool {
        let sorted = |members: &[(ReplicaId, NodeId)]| {
            let within = (1..=usize::from(REPLICAS_MAX)).contains(&members.len());
            within && members.is_sorted_by(|a, b| a.0 < b.0)
        };
        match self {
            Action::CreateReplica(create) => {
                let named = create.members.iter().find(|(replica, _)| *replica == create.replica);
                sorted(&create.members) && named.is_none_or(|(_, home)| node.is_none_or(|node| node == *home))
            }
            Action::CreateMetadataReplica(create) => {
                let new = create.members.iter().all(|(replica, _)| *replica != create.replica);
                sorted(&create.members) && new && create.initial_members.len() <= INITIAL_MEMBERS_MAX
            }
            Action::ChangeMembers(change) => sorted(&change.voters),
            Action::CancelChange(cancel) => sorted(&cancel.former.voters),
            Action::DeleteReplica(_) | Action::ResizeGroup(_) | Action::DescribeGroup(_) | Action::GoOnWithout(_) => {
                true
            }
        }
    }
}

/// Encodes a group as `volume/shard`.
mod group {
    use holdfast_types::id::{GroupId, VolumeId};
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(group: &GroupId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{}/{}", group.volume, group.shard))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<GroupId, D::Error> {
        let text = String::deserialize(deserializer)?;
        let (volume, shard) = text.split_once('/').ok_or_else(|| serde::de::Error::custom("a group has a shard"))?;
        let volume: VolumeId = volume.parse().map_err(serde::de::Error::custom)?;
        let shard = shard.parse().map_err(serde::de::Error::custom)?;
        Ok(GroupId { volume, shard })
    }
}
