//! Planted bugs that whole-cluster seeds find; see `holdfast_testkit_planted`.
//!
//! The others of that list are not here because no bounded number of seeds is known to find them. They are found by
//! random runs of the store on a disk that rots, by directed scenarios beside [`holdfast_storage_node_sim::scenario`], and by the
//! tests of the consensus, shard and volume crates.

#![cfg(debug_assertions)]

use holdfast_attach_handover::bugs as handover;
use holdfast_storage_node_consensus::bugs as consensus;
use holdfast_storage_node_replica::bugs as replica;
use holdfast_storage_node_router::bugs as router;
use holdfast_storage_node_shard::bugs as shard;
use holdfast_storage_node_sim::faults::FaultKind;
use holdfast_storage_node_sim::planted::found_by;
use holdfast_storage_node_sim::scenario::Options;
use holdfast_storage_node_store::bugs as store;
use holdfast_storage_node_volume::bugs as volume;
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
    ($($test:ident: $bug:path, $also:expr, $first:literal;)*) => {
        $(
            #[test]
            fn $test() {
                is_found($bug, $also, $first);
            }
        )*
    };
}

planted! {
    planted_committed_alone: consensus::COMMITTED_ALONE, Some(FaultKind::Kill), 30;
    planted_doubtful_vote_counts: consensus::DOUBTFUL_VOTE_COUNTS, Some(FaultKind::RottenLastBatch), 2;
    planted_state_left_out_of_delta: replica::STATE_LEFT_OUT_OF_DELTA, None, 2;
    planted_fence_only_at_admission: volume::FENCE_ONLY_AT_ADMISSION, None, 12;
    planted_earlier_holder_fenced: volume::EARLIER_HOLDER_FENCED, Some(FaultKind::Sharing), 1;
    planted_discard_on_leader_alone: replica::DISCARD_ON_LEADER_ALONE, None, 1;
    planted_read_before_applied: volume::READ_BEFORE_APPLIED, None, 2;
    planted_overtakes_read_modify_write: volume::OVERTAKES_READ_MODIFY_WRITE, None, 5;
    planted_set_back_disk_trusted: shard::SET_BACK_DISK_TRUSTED, Some(FaultKind::SetBack), 3;
    planted_note_keeps_first_nodes: handover::NOTE_KEEPS_FIRST_NODES, Some(FaultKind::MembershipChange), 1;
    planted_replies_unlimited: router::REPLIES_UNLIMITED, Some(FaultKind::SlowLink), 2;
    planted_closed_connection_kept: router::CLOSED_CONNECTION_KEPT, Some(FaultKind::Garbage), 1;
    planted_restored_memory_trusted: shard::RESTORED_MEMORY_TRUSTED, Some(FaultKind::MemoryRestored), 2;
    planted_outdated_quorum_trusted: shard::OUTDATED_QUORUM_TRUSTED, Some(FaultKind::SetBack), 37;
    planted_boot_epoch_falls: shard::BOOT_EPOCH_FALLS, Some(FaultKind::DiskWiped), 28;
    planted_successor_asked_once: replica::SUCCESSOR_ASKED_ONCE, Some(FaultKind::DiskPulled), 51;
    planted_damaged_replica_frees: store::DAMAGED_REPLICA_FREES, Some(FaultKind::LostCopy), 140;
    planted_no_room_below_fails: store::NO_ROOM_BELOW_FAILS, Some(FaultKind::FullBelow), 1;
    planted_unreadable_superblock_copy: store::UNREADABLE_SUPERBLOCK_COPY, Some(FaultKind::RottenCopy), 5;
}
