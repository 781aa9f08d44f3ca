//! The log leaves the memory within seconds, unless a replica may lack it.

use std::time::Duration;

use holdfast_storage_node_consensus::{Body, Entry, Message, MessageBody};
use holdfast_storage_node_replica::codec::LogCommand;
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::{LogIndex, Position, Term};

use crate::leadership::lead_with_learner;
use crate::single::{SLOT_BYTES, Single, id};

const SLOTS: u64 = 40;

fn is_released_after_pause(mut single: Single) -> bool {
    assert_eq!(single.replica.checkpointed(), LogIndex(0), "the disk has asked for no checkpoint");
    let until = single.now + Duration::from_secs(11);
    while single.replica.deadline().is_some_and(|deadline| deadline <= until) {
        single.expire_deadline();
    }
    let status = single.replica.status();
    assert_eq!(single.replica.checkpointed(), status.last.index);
    status.base.index == status.last.index
}

#[test]
fn a_leader_keeps_it_for_a_replica_that_lags() {
    for (mut single, is_released) in [(Single::lead(), true), (lead_with_learner(), false)] {
        (0..SLOTS).for_each(|slot| single.propose(slot, SLOT_BYTES).unwrap());
        assert_eq!(is_released_after_pause(single), is_released);
    }
}

#[test]
fn a_follower_keeps_it_while_another_storage_node_is_away() {
    let (leader, node) = (ReplicaId::from_bytes([8; 16]).unwrap(), NodeId::from_bytes([8; 16]).unwrap());
    for is_present in [true, false] {
        let mut single = Single::begin(&[id(ReplicaId::from_bytes), leader]);
        if is_present {
            single.pairs.watch(single.now, node);
        }
        let at = |index| Position { term: Term(u64::from(index > 0)), index: LogIndex(index) };
        for index in 1..=SLOTS {
            let command =
                LogCommand { header: index.to_le_bytes().to_vec().into(), payload: vec![1; SLOT_BYTES].into() };
            let entries = vec![Entry { position: at(index), body: Body::Command(command) }];
            let body = MessageBody::Append { previous: at(index - 1), commit: LogIndex(index), entries, round: 0 };
            single.call(|replica, context| replica.on_message(context, node, leader, Message { term: Term(1), body }));
            single.process_pending();
        }
        assert_eq!(is_released_after_pause(single), is_present);
    }
}
