//! Disks, and whole hosts with their memory, that return to an earlier state.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_consensus::{Member, Role};
use holdfast_storage_node_shard::{Event, ReplicaReport};
use holdfast_types::id::GroupId;
use holdfast_wire_protocol::PROTOCOL_VERSION;

use crate::disk::CrashMode;
use crate::faults::FaultKind;
use crate::host::{Host, Kept, Power, SetBack};
use crate::world::strikes::disks::WIPES_MAX;
use crate::world::{Failure, Timer, World};

/// Time in which every node has received the state of this disk, which heartbeats contain.
const REMEMBERED_WITHIN: Duration = Duration::from_millis(500);
/// Other faults often forbid a set-back for a moment, so it is tried this often, at this interval.
const ATTEMPTS: u32 = 20;
const ATTEMPT_EVERY: Duration = Duration::from_millis(150);

impl World {
    /// Takes an image of the fragile host's disk, and restores it some time later.
    pub(super) fn keep_image(&mut self, kind: FaultKind, lasts: Duration) -> bool {
        let has_one_disk = self.hosts_of(self.plan.fragile).len() == 1;
        let host = &mut self.hosts[self.plan.fragile];
        let with_memory = kind == FaultKind::MemoryRestored;
        // Errors that pass would be permanent in the image.
        if host.is_serving()
            && host.kept.is_none()
            && !host.has_passing_errors()
            && host.version() == PROTOCOL_VERSION
            && !has_sole_voter(host)
            && (has_one_disk || !with_memory)
            && host.keep_image(with_memory)
        {
            self.after(lasts.max(REMEMBERED_WITHIN), Timer::SetBack(ATTEMPTS));
        }
        false
    }

    pub(crate) fn set_disk_back(&mut self, attempts_left: u32) {
        let number = self.plan.fragile;
        let Some(kept) = self.hosts[number].kept.take() else { return };
        // The same condition as for a disk that is wiped: it has votes and entries of which there is no second copy.
        let is_fair = self.wipes() < WIPES_MAX
            && self.is_remembered(number, &kept)
            // A replica that was removed since would exist again, and nothing would ask for it.
            && kept.replicas.is_subset(&self.hosts[number].replicas())
            && !has_sole_voter(&self.hosts[number])
            && !self.may_become_sole_voter(number)
            && !self.erases_one_of_two(number, &kept)
            && !self.is_rebuilding();
        if !(is_fair && self.hosts[number].is_serving()) {
            if attempts_left > 0 {
                self.hosts[number].kept = Some(kept);
                self.after(ATTEMPT_EVERY, Timer::SetBack(attempts_left - 1));
            }
            return;
        }
        match kept.memory {
            None => {
                assert!(self.lose(number, Power::Off, Duration::ZERO), "the process runs");
                self.hosts[number].set_back(kept.image);
                self.count(FaultKind::SetBack);
            }
            // The router is not in the copy: it has only connections, and those are broken.
            Some(memory) => {
                let (now, end) = (self.now, self.hosts[number].end);
                let mut router = self.routers.remove(&end).expect("the process runs");
                self.forget_connections(end, &mut router);
                self.crash(number, Power::Off, CrashMode::LoseAll);
                self.hosts[number].set_back(kept.image);
                self.hosts[number].restore_memory(now, memory);
                let peers: Vec<_> = self.hosts.iter().filter(|host| host.end != end).map(Host::shard_id).collect();
                peers.into_iter().for_each(|peer| self.hosts[number].push(now, Event::PeerClosed(peer), 0));
                self.start_routing(end, router);
                self.count(FaultKind::MemoryRestored);
            }
        }
    }

    /// Whether another host may have an entry already that leaves the replica on this host as the only voter.
    fn may_become_sole_voter(&self, number: usize) -> bool {
        let replicas = self.hosts[number].replica_reports();
        replicas.iter().any(|replica| replica.voters <= 2 && self.plan.lowered_to_one.contains(&replica.group.volume))
    }

    /// Whether the image lacks a replica that is one of two voters, or is about to be. The other one has no quorum then.
    fn erases_one_of_two(&self, number: usize, kept: &Kept) -> bool {
        let replicas = self.hosts[number].replica_reports();
        // A joint change needs a quorum of the former voters too.
        let is_one_of_two = |replica: &ReplicaReport| {
            let former_voters = replica.outgoing.iter().filter(|member| member.role == Role::Voter).count();
            replica.voters <= 2 || former_voters == 2
        };
        replicas.iter().any(|replica| is_one_of_two(replica) && !kept.replicas.contains(&replica.replica))
    }

    /// Whether every shard that shares a group with this one can prove that the image is outdated.
    fn is_remembered(&self, number: usize, kept: &Kept) -> bool {
        let own = &self.hosts[number];
        let members = own.replica_reports().into_iter().flat_map(|replica| [replica.members, replica.outgoing]);
        let peers: BTreeSet<_> = members.flatten().map(|member| member.node).collect();
        let mut others =
            self.hosts.iter().filter(|host| peers.contains(&host.shard_id()) && host.end != own.end).peekable();
        others.peek().is_some()
            && others.all(|host| {
                let shard = host.shard.as_ref().filter(|_| host.is_serving());
                // One batch may have reached the disk before the node was notified of it.
                let remembered = shard.and_then(|shard| shard.remembers(own.shard_id()));
                remembered.is_some_and(|now| now.disk == kept.life.disk && now.flushed > kept.life.flushed + 1)
            })
    }

    /// A node reports that its disk was rolled back.
    ///
    /// # Errors
    /// The disk was not rolled back, or a replica that may have forgotten a write still counts towards a quorum.
    pub(crate) fn on_set_back_noticed(&mut self, number: usize) -> Result<(), Failure> {
        let host = &mut self.hosts[number];
        if host.was_set_back == SetBack::Never && !host.has_spoiled_batch {
            return Err(Failure::Incorrect(format!("{:?} distrusts a disk that lost nothing", host.end)));
        }
        let is_trusted = |replica: &ReplicaReport| replica.may_vote && !is_sole_voter(host, replica);
        let trusted: Vec<GroupId> =
            host.replica_reports().into_iter().filter(is_trusted).map(|replica| replica.group).collect();
        if !trusted.is_empty() {
            return Err(Failure::Incorrect(format!("{:?} was rolled back, and votes in {trusted:?}", host.end)));
        }
        host.was_set_back = SetBack::Noticed;
        self.marks.insert("a disk that was rolled back noticed");
        Ok(())
    }

    /// Whether a disk was rolled back, and its node has not noticed yet.
    pub(crate) fn has_unnoticed(&self) -> bool {
        self.hosts.iter().any(|host| host.was_set_back == SetBack::Unnoticed)
    }
}

/// No other replica has what such a replica forgets.
fn has_sole_voter(host: &Host) -> bool {
    host.replica_reports().iter().any(|replica| is_sole_voter(host, replica))
}

fn is_sole_voter(host: &Host, replica: &ReplicaReport) -> bool {
    let is_alone_in = |side: &[Member]| {
        side.iter().filter(|member| member.role == Role::Voter).map(|member| member.node).eq([host.shard_id()])
    };
    is_alone_in(&replica.members) || is_alone_in(&replica.outgoing)
}
