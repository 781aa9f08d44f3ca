//! What no correct cluster does, checked where it happens: by nodes, their disks and their answers.
//!
//! Not here: the contents of volumes, which [`holdfast_testkit_oracle::checker`] checks, and what can only be seen at the end,
//! which the `scenario` checks.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_consensus::{Member, Role};
use holdfast_storage_node_shard::{ClientId, Shard};
use holdfast_types::block::Error;
use holdfast_types::id::NodeId;
use holdfast_wire_protocol::session::{Refusal, Reply};

use crate::connections::End;
use crate::host::Host;
use crate::world::{Failure, World};

/// How much older a refusal may be than its answer, and a leader's knowledge than the state of its followers. The
/// storage below a disk is asked for space once a second.
pub(super) const SPACE_KNOWN_WITHIN: Duration = Duration::from_secs(2);

impl World {
    /// A node may fence an attachment only if it knows a later one; a former leader that does not even know this one
    /// may not. And it never fences a session that it knows to be open.
    pub(super) fn check_fence(&self, number: usize, client: ClientId, reply: &Reply) -> Result<(), Failure> {
        let Reply::Io { volume, session, result: Err(Error::Fenced), .. } = reply else { return Ok(()) };
        let host = &self.hosts[number];
        let socket = self.routers[&host.end].clients().find(|(id, ..)| *id == client).map(|(_, socket, _)| socket);
        let Some((End::Client(agent), _)) = socket else { return Ok(()) };
        let Some(epoch) = self.agents[&agent].epoch else { return Ok(()) };
        let known = self.replicas_of(*volume).find(|(copy, _)| *copy == number).map(|(_, copy)| copy);
        let mut attachments = known.iter().flat_map(|copy| &copy.attachments);
        if attachments.any(|open| (open.epoch, open.session) == (epoch, *session)) {
            return Err(Failure::Incorrect(format!("{:?} fences the open epoch {} of {volume}", host.end, epoch.0)));
        }
        if known.is_some_and(|known| known.epoch < epoch) {
            let text = format!("{:?} fences epoch {} of {volume}, which it does not know", host.end, epoch.0);
            return Err(Failure::Incorrect(text));
        }
        Ok(())
    }

    /// Whether a leader may refuse writes for lack of space: only if its own disk is full, or too few others have
    /// space. One full disk of a follower stops no writes. Followers report free space to their leader with the next
    /// heartbeat.
    pub(super) fn may_refuse(&self, leader: usize) -> bool {
        let full: BTreeSet<NodeId> =
            self.hosts.iter().filter(|host| self.may_be_known_as_full(host)).map(Host::shard_id).collect();
        let lacks_space = |voter: &Member| full.contains(&voter.node) || self.was_lost_with_full_disk(voter);
        // While a lost replica is recreated, a group may have two voters: the one that is full is half of them.
        let decides = |side: &[Member]| {
            let voters = side.iter().filter(|member| member.role == Role::Voter);
            let (count, short) =
                voters.fold((0, 0), |(count, short), voter| (count + 1, short + usize::from(lacks_space(voter))));
            2 * short >= count && count > 0
        };
        let led = self.hosts[leader].shard.as_ref().map(|shard| shard.report().volumes).unwrap_or_default();
        full.contains(&self.hosts[leader].shard_id())
            || full.len() > 1
            || led.iter().any(|volume| decides(&volume.replica.members) || decides(&volume.replica.outgoing))
    }

    pub(super) fn may_be_known_as_full(&self, host: &Host) -> bool {
        host.lacks_space() || host.space_since.is_some_and(|since| self.now.since(since) < SPACE_KNOWN_WITHIN)
    }

    fn was_lost_with_full_disk(&self, member: &Member) -> bool {
        let mut hosts = self.hosts.iter().filter(|host| host.lost_full_disk && host.shard_id() == member.node);
        hosts.any(|host| host.replica_reports().iter().all(|report| report.replica != member.replica))
    }

    /// Raft section 5.2: a term has at most one leader, whichever hosts lose power.
    pub(super) fn check_elected(&mut self, number: usize) -> Result<(), Failure> {
        let elected = self.hosts[number].shard.iter().flat_map(Shard::elected);
        for (group, term, leader) in elected {
            let first = *self.elected.entry((group, term)).or_insert(leader);
            if first != leader {
                let text = format!("{first} and {leader} both lead {group} in term {}", term.0);
                return Err(Failure::Incorrect(text));
            }
        }
        Ok(())
    }
}

impl Host {
    /// Checks that each place of the disk has one owner, and that no replica is given up of which nothing was lost.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check_disk(&self) -> Result<(), String> {
        let Some(shard) = &self.shard else { return Ok(()) };
        shard.check_owners(&self.disk).map_err(|conflict| format!("on the disk of {:?} {conflict}", self.end))?;
        match shard.report().damaged.into_iter().find(|(group, ..)| !self.has_lost(*group)) {
            Some((group, _, why)) => Err(format!("{:?} gives up an intact replica of {group}: {why}", self.end)),
            None => Ok(()),
        }
    }
}

/// An attachment that was granted may have ended, but no node may claim that it was not granted.
pub(super) fn check_refusal(end: End, reason: &Refusal) -> Result<(), Failure> {
    match reason {
        Refusal::NotAllowed { reason } => {
            Err(Failure::Incorrect(format!("{end:?} is refused its own volume: {reason}")))
        }
        _ => Ok(()),
    }
}
