//! Runs the rounds of the balancer, and decides when a move is cancelled for good.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_storage_node_metadata::availability::takes_part;
use holdfast_storage_node_metadata::balance::{Balancer, ROUND, Situation};
use holdfast_storage_node_metadata::command::{Command, MOVES_VERSION, NewReplica};
use holdfast_storage_node_metadata::intent::{Action, IntentReply};
use holdfast_storage_node_metadata::load::{Loads, SurveyReply};
use holdfast_types::id::{NodeId, ReplicaId};
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

use super::{MetadataGroup, Proposal, lowest_version};
use crate::core::Core;

/// A drain may wait for the loads to change, so the upkeep runs after this many rounds at the latest.
const ROUNDS_PER_UPKEEP: u64 = 10;

#[derive(Default)]
pub(super) struct Balancing {
    pub balancer: Balancer,
    /// When the next round is due; `None` unless this replica serves.
    pub round_at: Option<Timestamp>,
    rounds: u64,
    /// The last entry proposed here that starts a move.
    last_move: Option<LogIndex>,
    /// For the new replica of each move that is being cancelled, the shards that have answered the cancellation.
    informed: BTreeMap<ReplicaId, BTreeSet<NodeId>>,
}

impl Balancing {
    /// The shards of a new move must learn its pace before they copy.
    pub fn on_applied(&mut self, now: Timestamp, index: LogIndex) {
        if self.last_move == Some(index) {
            self.round_at = self.round_at.map(|_| now);
        }
    }
}

impl MetadataGroup {
    pub(super) fn loads(&self) -> &Arc<Loads> {
        self.balancing.balancer.loads()
    }

    /// Whether every member that can be reached has answered the cancellation. Any other could still get a late
    /// instruction to go on with the move, and carry it out as the next leader.
    pub(super) fn is_cancellation_known(&self, core: &Core, new: &NewReplica) -> bool {
        let catalogue = self.catalogue();
        let Some(informed) = self.balancing.informed.get(&new.replica) else { return false };
        let members = catalogue.placement(new.volume).map(|placement| placement.members).unwrap_or_default();
        let present = members.iter().filter(|member| takes_part(catalogue, member, &BTreeSet::new()));
        let mut shards = present.map(|member| catalogue.shard(member.node, member.disk));
        shards.all(|shard| informed.contains(&shard) || !can_answer(core, shard))
    }

    /// The members of a group with a move know cancellations, even if a node with a former version has returned since.
    pub(super) fn cancels_move(&self, command: &Command) -> bool {
        matches!(command, Command::CancelMove(new) if self.catalogue().moves().any(|it| it.volume == new.volume))
    }

    pub(crate) fn on_survey_reply(&mut self, now: Timestamp, from: NodeId, reply: SurveyReply) {
        self.balancing.balancer.on_reply(now, from, reply);
    }

    pub(super) fn on_proposed(&mut self, now: Timestamp, index: LogIndex, command: &Command) {
        self.balancing.balancer.on_proposed(now, &self.replica.state_machine().catalogue, command);
        if let Command::MoveReplica(_) = command {
            self.balancing.last_move = Some(index);
        }
    }

    pub(super) fn note_cancellation(&mut self, from: NodeId, reply: &IntentReply) {
        if let Action::CancelChange(cancel) = &reply.action {
            self.balancing.informed.entry(cancel.new).or_default().insert(from);
        }
    }

    pub(super) fn maybe_balance(&mut self, core: &mut Core) {
        if self.balancing.round_at.is_none_or(|at| core.now < at) {
            return;
        }
        self.balancing.round_at = Some(core.now + ROUND);
        self.balancing.rounds += 1;
        self.check_due |= self.balancing.rounds.is_multiple_of(ROUNDS_PER_UPKEEP);
        let catalogue = &self.replica.state_machine().catalogue;
        let incoming: BTreeSet<ReplicaId> =
            catalogue.replacements().filter_map(|it| Some(it.target()?.replica)).collect();
        self.balancing.informed.retain(|replica, _| incoming.contains(replica));
        let fresh_replica = (!self.keeping_up).then(|| core.next_replica());
        let can_answer = &|shard| can_answer(core, shard);
        let round =
            self.balancing.balancer.next_round(&Situation { now: core.now, catalogue, can_answer, fresh_replica });
        for (shard, message) in round.messages {
            core.deliver_control(shard, message);
        }
        if let Some(command) = round.command.filter(|it| lowest_version(core) >= MOVES_VERSION || self.cancels_move(it))
        {
            self.keeping_up = true;
            self.propose(core, &command, Proposal::Upkeep);
        }
    }
}

fn can_answer(core: &Core, shard: NodeId) -> bool {
    (shard == core.node || core.connected.contains(&shard)) && core.versions[&shard] >= MOVES_VERSION
}
