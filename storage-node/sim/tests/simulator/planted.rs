//! Planted bugs that whole-cluster seeds find; see `holdfast_testkit_planted`.
//!
//! The others of that list are not here because no bounded number of seeds is known to find them. They are found by
//! random runs of the store on a disk that rots, by directed scenarios beside [`holdfast_storage_node_sim::scenario`], and by the
//! tests of the consensus, shard and volume crates.

#![cfg(debug_assertions)]

use holdfast_storage_node_sim::faults::FaultKind;
use holdfast_storage_node_sim::planted::found_by;
use holdfast_storage_node_sim::scenario::Options;
use holdfast_testkit_planted::Bug;

/// A bug must be found within this many seeds.
const SEEDS_MAX: u64 = 30;

/// `also`: a fault that reveals the bug, which is added to every seed. `first`: the seed that found the bug when this
/// was written, so that the ones before it need not run each time.
fn is_found(bug: Bug, also: Option<FaultKind>, first: u64) {
    let options = Options { also, ..Options::default() };
    assert!(
        (first..first + SEEDS_MAX).any(|seed| found_by(bug, seed, options).is_some()),
        "{} is not found by {SEEDS_MAX} seeds",
        bug.name()
    );
}

macro_rules! planted {
    ($($test:ident: $bug:ident, $also:expr, $first:literal;)*) => {
        $(
            #[test]
            fn $test() {
                is_found(Bug::$bug, $also, $first);
            }
        )*
    };
}

planted! {
    planted_committed_alone: CommittedAlone, Some(FaultKind::Kill), 30;
    planted_state_left_out_of_delta: StateLeftOutOfDelta, None, 1;
    planted_fence_only_at_admission: FenceOnlyAtAdmission, None, 1;
    planted_earlier_holder_fenced: EarlierHolderFenced, Some(FaultKind::Sharing), 1;
    planted_discard_on_leader_alone: DiscardOnLeaderAlone, None, 1;
    planted_read_before_applied: ReadBeforeApplied, None, 2;
    planted_overtakes_read_modify_write: OvertakesReadModifyWrite, None, 4;
    planted_set_back_disk_trusted: SetBackDiskTrusted, Some(FaultKind::SetBack), 3;
    planted_note_keeps_first_nodes: NoteKeepsFirstNodes, Some(FaultKind::MembershipChange), 1;
    planted_replies_unlimited: RepliesUnlimited, Some(FaultKind::SlowLink), 2;
    planted_closed_connection_kept: ClosedConnectionKept, Some(FaultKind::Garbage), 1;
    planted_restored_memory_trusted: RestoredMemoryTrusted, Some(FaultKind::MemoryRestored), 2;
    planted_successor_asked_once: SuccessorAskedOnce, Some(FaultKind::DiskPulled), 13;
    planted_outdated_quorum_trusted: OutdatedQuorumTrusted, Some(FaultKind::SetBack), 37;
    planted_boot_epoch_falls: BootEpochFalls, Some(FaultKind::DiskWiped), 2;
    planted_no_room_below_fails: NoRoomBelowFails, Some(FaultKind::FullBelow), 1;
    planted_unreadable_superblock_copy: UnreadableSuperblockCopy, Some(FaultKind::RottenCopy), 1;
    planted_damaged_replica_frees: DamagedReplicaFrees, Some(FaultKind::LostCopy), 38;
}
