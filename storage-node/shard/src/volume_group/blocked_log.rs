//! Writes that were on their way when the disks of the followers filled up.
//!
//! The leader has proposed them in good faith, and no quorum can store them. They would block the log, also for the discards
//! that free space. So the leader withdraws them. Their clients send them to the next leader, which refuses them.

use std::time::Duration;

use holdfast_types::id::ReplicaId;
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::core::Core;
use crate::volume_group::VolumeGroup;

/// How long nothing is committed before the leader looks for the cause. Checkpoints that free space end within that time.
const BLOCKED_AFTER: Duration = Duration::from_secs(5);

/// The entry that is to be committed next, and since when.
#[derive(Clone, Copy)]
pub(super) struct AwaitedCommit {
    index: LogIndex,
    since: Timestamp,
}

impl VolumeGroup {
    /// It needs no deadline, because consensus has one while a follower lacks entries.
    pub(super) fn maybe_unblock_log(&mut self, core: &mut Core) {
        let Some(index) = self.replica.first_uncommitted().filter(|_| self.serving()) else {
            self.awaited_commit = None;
            return;
        };
        let since = self.awaited_commit.filter(|awaited| awaited.index == index).map_or(core.now, |it| it.since);
        self.awaited_commit = Some(AwaitedCommit { index, since });
        if core.now.since(since) >= BLOCKED_AFTER && self.is_log_blocked(core) && !bugs::BLOCKED_LOG_STAYS.is_planted()
        {
            self.replica.withdraw_uncommitted(&mut core.context());
        }
    }

    /// Whether a quorum answers, but none has space for the entries that are not committed.
    fn is_log_blocked(&self, core: &Core) -> bool {
        let blocks = self.replica.uncommitted_blocks();
        // Its writes are not refused, so they would block the log again.
        if blocks == 0 || self.may_use_headroom() {
            return false;
        }
        let node_of_peer = |voter: ReplicaId| self.replica.node_of(voter).filter(|_| voter != self.replica.id());
        let answers = |voter| node_of_peer(voter).is_none_or(|node| !core.pairs.is_suspected(node));
        let has_space = |voter| {
            let space = node_of_peer(voter).and_then(|node| core.peer_spaces.get(&node));
            answers(voter) && space.is_none_or(|space| space.free.reported_blocks() >= blocks)
        };
        let configuration = self.replica.configuration();
        configuration.agreed(answers) && !configuration.agreed(has_space)
    }
}
