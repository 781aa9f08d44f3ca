//! Decides about attachments that the control API requests. Pure: the state goes in, the answer or the command comes
//! out.
//!
//! Unlike an `Attach` of the session protocol, the request is repeated by callers that keep no state: a holder that has
//! the volume keeps it under the same epoch, without a log entry. That is only correct for a state in which this
//! replica provably led and no other attachment was in progress; the group ensures both.

use holdfast_service_names::hold::RevertHolder;
use holdfast_storage_node_volume::{Access, Attachment, Command, Name, Outcome, Volume};
use holdfast_types::id::NodeId;
use holdfast_types::log::LogIndex;
use holdfast_wire_protocol::session::Epoch;
use holdfast_wire_protocol::session::Instance;

use crate::admin::{AdminError, AdminReply};

/// A requested attachment that waits for permission to read the volume's state.
pub(crate) struct Attaching {
    pub(crate) token: u64,
    pub(crate) holder: Name,
    pub(crate) instance: Instance,
    pub(crate) access: Access,
    pub(crate) take_over: bool,
    pub(crate) lead: Option<NodeId>,
}

pub(crate) enum Decision {
    Answer(AdminReply),
    Propose(Command, Order),
}

impl Attaching {
    pub(crate) fn decide(self, volume: &Volume) -> Decision {
        let Attaching { holder, instance, access, take_over, lead, .. } = self;
        let take_over = take_over && may_be_taken_over(volume);
        let attachments = volume.attachments();
        let is_same = |attachment: &&Attachment| attachment.holder == holder && attachment.access == access;
        if let Some(attachment) = attachments.iter().find(is_same) {
            return Decision::Answer(AdminReply::Attached { epoch: attachment.epoch, already: true });
        }
        // That includes the holder's own attachment with other access, whose device may be in use.
        let is_in_the_way = |attachment: &&Attachment| match access.is_shared() {
            true => !attachment.access.is_shared() || attachment.holder == holder,
            false => !take_over,
        };
        if let Some(attachment) = attachments.iter().rfind(is_in_the_way) {
            let (holder, epoch) = (attachment.holder.to_string(), attachment.epoch);
            return Decision::Answer(AdminReply::Failed(AdminError::AttachedElsewhere { holder, epoch }));
        }
        if !access.is_shared() {
            return Decision::Propose(Command::Attach { holder, instance, take_over }, Order::Attach { lead });
        }
        // The leader stays with the holders that are at work.
        let order = Order::Attach { lead: lead.filter(|_| attachments.is_empty()) };
        Decision::Propose(Command::AttachShared { holder, instance, read_only: access == Access::Reader }, order)
    }
}

/// A volume that is being reverted has a content that never existed.
pub(crate) fn may_be_taken_over(volume: &Volume) -> bool {
    volume.attachments().iter().all(|attachment| RevertHolder::parse(attachment.holder.as_str()).is_none())
}

/// A log entry that the control API requested.
pub(crate) enum Order {
    Attach { lead: Option<NodeId> },
    Detach { epoch: Epoch },
    Snapshot,
}

impl Order {
    pub(crate) fn is_attachment(&self) -> bool {
        matches!(self, Order::Attach { .. } | Order::Detach { .. })
    }

    pub(crate) fn reply(&self, outcome: &Outcome) -> AdminReply {
        match (self, outcome) {
            (Order::Attach { .. }, Outcome::Attached { epoch, .. }) => {
                AdminReply::Attached { epoch: *epoch, already: false }
            }
            (Order::Attach { .. }, Outcome::AttachedElsewhere { holder, epoch }) => {
                AdminReply::Failed(AdminError::AttachedElsewhere { holder: holder.to_string(), epoch: *epoch })
            }
            (Order::Attach { .. }, Outcome::TooManyHolders) => AdminReply::Failed(AdminError::TooManyHolders),
            (Order::Detach { .. }, Outcome::Detached) => AdminReply::Detached,
            (Order::Detach { epoch }, Outcome::Stale { epoch: latest }) if *epoch > *latest => {
                AdminReply::Failed(AdminError::UnknownEpoch { epoch: *epoch, latest: *latest })
            }
            (Order::Detach { .. }, Outcome::Stale { .. }) => AdminReply::Detached,
            (Order::Snapshot, Outcome::SnapshotTaken { index }) => {
                AdminReply::SnapshotTaken { index: LogIndex(*index) }
            }
            (Order::Snapshot, Outcome::SnapshotDeleted) => AdminReply::SnapshotDeleted,
            (Order::Snapshot, Outcome::SnapshotConflict { snapshot, name }) => {
                AdminReply::Failed(AdminError::SnapshotConflict { snapshot: *snapshot, name: name.to_string() })
            }
            (Order::Snapshot, Outcome::TooManySnapshots) => AdminReply::Failed(AdminError::TooManySnapshots),
            // The instance is known already, although instances are random: an old log entry was repeated.
            _ => AdminReply::Failed(AdminError::AttachmentUnderWay),
        }
    }
}
