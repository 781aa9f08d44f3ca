//! What a leader remembers ends with its leadership, and does not reach its next one.

use std::assert_matches;

use bytes::Bytes;
use holdfast_storage_node_consensus::{AppendResult, Message, MessageBody, Refusal};
use holdfast_storage_node_replica::Change;
use holdfast_storage_node_replica::codec::{Directory, LogCommand};
use holdfast_storage_node_replica::rebuild::message::RebuildMessage;
use holdfast_storage_node_replica::rebuild::{RebuildId, SENT_MAX};
use holdfast_storage_node_store::chunk::SlotChange;
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_types::id::{GroupId, NodeId, ReplicaId, VolumeId};
use holdfast_types::log::{LogIndex, Position, Term};
use holdfast_types::support::SupportEpoch;

use crate::single::{SLOT_BYTES, Single};

fn learner() -> ReplicaId {
    ReplicaId::from_bytes([8; 16]).unwrap()
}

fn learners_node() -> NodeId {
    NodeId::from_bytes([8; 16]).unwrap()
}

/// A leader that votes alone, and a learner, for which the test acts.
pub fn lead_with_learner() -> Single {
    let mut single = Single::lead();
    assert_eq!(add_voter(&mut single), Ok(Change::UnderWay));
    assert_eq!(single.replica.configuration().members.len(), 2);
    single
}

/// Makes the learner a voter, one step further.
fn add_voter(single: &mut Single) -> Result<Change, Refusal> {
    let own = (single.replica.id(), single.replica.node_of(single.replica.id()).unwrap());
    let voters = Directory::from([own, (learner(), learners_node())]);
    let change = single.call(|replica, context| replica.change_configuration(context, &voters));
    single.process_pending();
    change
}

/// The learner answers an append in this term.
fn answer(single: &mut Single, term: Term, result: AppendResult) {
    let flushed = if let AppendResult::Submitted(index) = result { index } else { LogIndex(0) };
    let body = MessageBody::AppendReply { result, flushed, round: 0, support: SupportEpoch::default() };
    let message = Message::<LogCommand> { term, body };
    single.call(|replica, context| replica.on_message(context, learners_node(), learner(), message));
    single.process_pending();
}

/// The learner answers as if its log ended at `last`, until the leader knows that.
fn answer_with_log_up_to(single: &mut Single, last: Position) {
    for _ in 0..2 {
        let Some(MessageBody::Append { previous, .. }) = single.sent.last().map(|message| &message.body) else {
            panic!("the leader has sent an append")
        };
        let result = if *previous == last {
            AppendResult::Submitted(last.index)
        } else {
            AppendResult::Mismatch { rejected: previous.index, hint: last }
        };
        let term = single.replica.term();
        answer(single, term, result);
    }
}

/// A message of a later term ends the leadership.
fn lose_leadership(single: &mut Single) {
    let later = Term(single.replica.term().0 + 1);
    answer(single, later, AppendResult::Submitted(LogIndex(0)));
    assert_eq!(single.replica.leader(), None);
}

fn lead_again(single: &mut Single) {
    lose_leadership(single);
    while single.replica.leader().is_none() {
        single.expire_deadline();
    }
}

#[test]
fn a_learner_catches_up_with_the_present_leadership_before_it_votes() {
    let mut single = lead_with_learner();
    let missing = single.replica.status().committed;
    assert_eq!(add_voter(&mut single), Ok(Change::CatchingUp { replica: learner(), behind: missing.0 }));
    let former_last = single.replica.status().last;
    lead_again(&mut single);
    for slot in 0..8 {
        single.propose(slot, BLOCK_BYTES).unwrap();
    }
    answer_with_log_up_to(&mut single, former_last);
    let behind = single.replica.status().committed.0 - former_last.index.0;
    assert_eq!(add_voter(&mut single), Ok(Change::CatchingUp { replica: learner(), behind }));
    let last = single.replica.status().last;
    answer_with_log_up_to(&mut single, last);
    assert_eq!(add_voter(&mut single), Ok(Change::UnderWay), "it has caught up");
}

#[test]
fn only_a_leader_names_the_node_to_upgrade() {
    let mut single = lead_with_learner();
    single.reads.insert(learners_node(), 1);
    let refused = single.propose_as(&[0; 9], Vec::new());
    assert_eq!(refused, Err(Refusal::Outdated { node: learners_node(), version: 2 }));
    assert_eq!(single.replica.outdated(), Some(learners_node()));
    lose_leadership(&mut single);
    assert_eq!(single.replica.outdated(), None);
}

fn on_rebuild_message(single: &mut Single, message: RebuildMessage) {
    single.call(|replica, context| replica.on_rebuild_message(context, learner(), message));
}

/// The learner asks for a rebuild and gets an offer.
fn request_rebuild(single: &mut Single) -> RebuildId {
    single.sent_rebuild.clear();
    on_rebuild_message(single, RebuildMessage::Want);
    single.process_pending();
    let Some(RebuildMessage::Offer { id, .. }) = single.sent_rebuild.first() else { panic!("no rebuild is offered") };
    *id
}

/// More proposals of one slot than a leader accepts at once while it throttles clients.
const PROPOSALS: usize = 80;
/// More rounds than a proposal waits for space in the log.
const ROUNDS: usize = 20;

/// Whether the leader refuses proposals although its disk is idle.
fn is_throttled(single: &mut Single) -> bool {
    let command = LogCommand { header: Bytes::copy_from_slice(&[0; 8]), payload: vec![1; SLOT_BYTES].into() };
    let mut is_refused = || {
        let proposed = single.call(|replica, context| replica.propose(context, command.clone()));
        single.process_pending();
        proposed == Err(Refusal::Busy)
    };
    (0..PROPOSALS).any(|_| (0..ROUNDS).all(|_| is_refused()))
}

/// Whether clients are throttled during the second of two rebuilds of the learner.
fn is_throttled_during_second_rebuild(is_second_leadership: bool) -> bool {
    let mut single = lead_with_learner();
    let id = request_rebuild(&mut single);
    on_rebuild_message(&mut single, RebuildMessage::Done { id });
    single.process_pending();
    if is_second_leadership {
        // The learner requests the second rebuild, and its node fails before the rebuild starts.
        on_rebuild_message(&mut single, RebuildMessage::Want);
        single.call(|replica, context| replica.on_suspect(context, learners_node()));
        lead_again(&mut single);
    }
    let id = request_rebuild(&mut single);
    let change = SlotChange { slot: 0, index: 1, present: 1 };
    on_rebuild_message(&mut single, RebuildMessage::AskSlot { id, change });
    single.process_pending();
    assert_matches!(single.sent_rebuild.last(), Some(RebuildMessage::Slot { .. }));
    is_throttled(&mut single)
}

#[test]
fn rebuilds_in_a_row_throttle_clients_within_one_leadership() {
    assert!(is_throttled_during_second_rebuild(false));
    assert!(!is_throttled_during_second_rebuild(true));
}

/// The permits belong to all groups of the disk.
#[test]
fn a_leader_that_stops_returns_the_permits_of_its_rebuilds() {
    let mut single = lead_with_learner();
    request_rebuild(&mut single);
    // The nodes claim to read a version that the replica does not read, so it stops at the entry that allows it.
    let own = single.replica.node_of(single.replica.id()).unwrap();
    single.reads = [own, learners_node()].map(|node| (node, 3)).into();
    let command = LogCommand { header: Bytes::from_static(&[0; 10]), payload: Bytes::new() };
    assert_eq!(single.call(|replica, context| replica.propose(context, command)), Err(Refusal::Busy));
    single.process_pending();
    assert!(single.stopped.is_some());
    for number in 0..SENT_MAX {
        let group = GroupId::first(VolumeId::from_bytes([1 + number as u8; 16]).unwrap());
        assert!(single.permits.take(group, learner()), "rebuild {number} of another group has to wait");
    }
}
