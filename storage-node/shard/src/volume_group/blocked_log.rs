//! Writes that were on their way when the disks of the followers filled up.
//!
//! No quorum can store them, so they would block the log, also for the discards that free space. The leader withdraws them.
//! Their clients send them to the next leader, which refuses them.

use std::time::Duration;

use holdfast_types::id::ReplicaId;
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

use crate::bugs;
use crate::core::Core;
use crate::volume_group::VolumeGroup;

/// How long nothing is committed before the leader searches for the cause, which reads all waiting entries.
const SEARCH_AFTER: Duration = Duration::from_secs(1);
/// How long the log is blocked before the leader acts. Checkpoints that free space end within that time.
const WITHDRAW_AFTER: Duration = Duration::from_secs(3);

/// The entry that is to be committed next.
pub(super) struct AwaitedCommit {
    index: LogIndex,
    since: Timestamp,
    blocked_since: Option<Timestamp>,
}

impl VolumeGroup {
    /// It needs no deadline, because consensus has one while a follower lacks entries.
    pub(super) fn maybe_unblock_log(&mut self, core: &mut Core) {
        let former = self.awaited_commit.take();
        let Some(index) = self.replica.first_uncommitted().filter(|_| self.serving()) else { return };
        let new = AwaitedCommit { index, since: core.now, blocked_since: None };
        let mut awaited = former.filter(|former| former.index == index).unwrap_or(new);
        let is_blocked = core.now.since(awaited.since) >= SEARCH_AFTER && self.is_log_blocked(core);
        awaited.blocked_since = is_blocked.then(|| awaited.blocked_since.unwrap_or(core.now));
        let is_due = awaited.blocked_since.is_some_and(|since| core.now.since(since) >= WITHDRAW_AFTER);
        self.awaited_commit = Some(awaited);
        if is_due && !bugs::BLOCKED_LOG_STAYS.is_planted() {
            self.end_overdraft();
            self.replica.withdraw_uncommitted(&mut core.context());
        }
    }

    /// Whether a quorum answers, but none can store the entries that are not committed.
    fn is_log_blocked(&self, core: &Core) -> bool {
        let blocks = self.replica.uncommitted_blocks();
        // The writes of a service are not refused, so they would block the log again.
        if blocks == 0 || self.is_exempt_from_limits() {
            return false;
        }
        let answers = |voter| {
            voter == self.replica.id() || self.replica.node_of(voter).is_some_and(|node| !core.pairs.is_suspected(node))
        };
        let configuration = self.replica.configuration();
        configuration.agreed(answers)
            && !configuration.agreed(|voter| answers(voter) && !self.awaits_space(core, voter, blocks))
    }

    /// Whether a follower has entries that it does not flush, and neither its link nor a slow disk explains that.
    fn awaits_space(&self, core: &Core, follower: ReplicaId, blocks: u64) -> bool {
        let Some(node) = self.replica.node_of(follower) else { return false };
        self.replica.has_unflushed_entries(follower)
            && core.pairs.disk(node).is_some_and(|disk| !disk.writes_stall())
            && core.peer_spaces.get(&node).is_some_and(|space| space.free.reported_blocks() < blocks)
    }
}
