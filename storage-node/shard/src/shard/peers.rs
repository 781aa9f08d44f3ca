//! Other storage nodes: their messages, heartbeats, and which of them share groups with this one.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_storage_node_consensus::liveness::disk_times::DiskTimes;
use holdfast_storage_node_consensus::liveness::pairs::PairEvent;
use holdfast_storage_node_replica::{rebuild, wire};
use holdfast_storage_node_store::store::Store;
use holdfast_types::id::{GroupId, NodeId, ReplicaId};
use holdfast_wire_protocol::peer::{DISK_REPORT_VERSION, DiskReport, PeerMessage};

use crate::peer_space::{PeerSpace, SentReport};
use crate::shard::Shard;
use crate::shard::groups::{all_groups, with_replica};
use crate::shard::notices::Notice;
use crate::shard::repair::Slot;

impl Shard {
    pub(super) fn on_peer_connected(&mut self, node: NodeId, version: u16) {
        self.core.on_peer_connected(node, version);
        self.on_peer_met(node, version);
        self.repairs.on_peer_connected(self.core.now);
        if let Some(metadata) = &mut self.metadata {
            metadata.on_peer_connected(self.core.now, node);
            self.core.touched.insert(metadata.group());
        }
    }

    pub(super) fn on_peer_closed(&mut self, node: NodeId) {
        self.core.on_peer_closed(node);
        self.core.peer_spaces.remove(&node);
        self.core.pairs.on_closed(node);
        self.note_soon();
    }

    pub(super) fn on_peer(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::DiskLife { life, heard } => self.on_disk_life(from, life, heard),
            PeerMessage::DiskRemembered { life } => self.on_disk_remembered(from, life),
            // Ignored, as if lost on the network: this node has not yet checked with the peer whether its disk was set
            // back, and a replica that has forgotten votes or entries must not answer.
            PeerMessage::Raft { .. } | PeerMessage::Delta { .. } if !self.lives.exchanges_groups_with(from) => {}
            PeerMessage::Heartbeat { sequence, boot, disk_stalled, disk_full, disk } => {
                let _ = if disk_full { self.core.full.insert(from) } else { self.core.full.remove(&from) };
                self.core.peer_spaces.extend(disk.map(|report| (from, PeerSpace::new(report, disk_full))));
                let support = self.core.pairs.on_heartbeat(self.core.now, from, boot, disk_stalled);
                if let Some(support) = support {
                    self.core.pairs.on_disk_timed(from, times_of(disk.unwrap_or_default()));
                    let reply = PeerMessage::HeartbeatReply { sequence, boot, support };
                    self.core.effects.peers.push((from, reply));
                } else {
                    // The peer may share only groups with this node that are missing here. Without answers it soon stops
                    // sending their messages, so its heartbeats are the only sign that it still counts on them.
                    for (group, replica) in self.noting.missed_by(from) {
                        self.note_missing(from, group, replica);
                    }
                }
                // Only in answer: a host that was restored with its memory must not take for reported what it sends
                // into a dead connection.
                self.send_life(from);
            }
            // A reply to a heartbeat of an earlier life of this node proves nothing to this life.
            PeerMessage::HeartbeatReply { sequence, boot, support } if boot == self.core.boot() => {
                self.core.pairs.on_reply(from, sequence, support);
            }
            PeerMessage::HeartbeatReply { .. } => {}
            // Messages to a former replica of the group on this node are ignored, and so are unreadable ones, as if lost
            // on the network: those are of another build, since the sender's certificate proves that it is a node of
            // this cluster.
            PeerMessage::Raft { group, from: sender, to, meta, payload } => {
                self.core.traffic_bytes += payload.len() as u64;
                self.core.pairs.on_heard(self.core.now, from);
                self.note_missing(from, group, to);
                let Ok(message) = wire::decode(&meta, &payload) else { return };
                if let Some(report) = self.core.sent_reports.get_mut(&from) {
                    report.on_message(&message);
                    if report.is_outdated() {
                        self.core.pairs.request_early_heartbeat(self.core.now, from);
                    }
                }
                with_replica!(self, group, |replica, context| {
                    if to == replica.id() {
                        replica.on_message(context, from, sender, message);
                    }
                });
            }
            PeerMessage::Delta { group, from: sender, to, meta, payload } => {
                self.core.traffic_bytes += payload.len() as u64;
                with_replica!(self, group, |replica, context| {
                    if to == replica.id()
                        && let Ok(message) = rebuild::message::decode(&meta, &payload)
                    {
                        replica.on_rebuild_message(context, sender, message);
                    }
                });
            }
            PeerMessage::Control { body } => self.on_control(from, &body),
            PeerMessage::RepairRequest { group, from: sender, to, snapshot, slot: number } => {
                self.on_repair_request(from, sender, to, Slot { group, snapshot, number });
            }
            PeerMessage::RepairReply { group, from: sender, to, snapshot, slot: number, copy } => {
                self.on_repair_reply(sender, to, Slot { group, snapshot, number }, copy);
            }
        }
    }

    /// Other nodes send messages to a replica that is not on this disk. If the disk's table of groups has lost entries,
    /// or is an older version of it, the replica was in the table before, and counts as damaged.
    fn note_missing(&mut self, from: NodeId, group: GroupId, replica: ReplicaId) {
        if self.has_replica(group) || self.orders.concern(group) {
            return;
        }
        let reason = if self.core.store.has_lost_groups() {
            "the disk's table of groups has lost it"
        } else if self.is_lost_since_set_back(from, group, replica) {
            "it was created after the state that the disk was set back to"
        } else {
            return;
        };
        self.damaged.entry((group, replica)).or_insert_with(|| reason.to_owned());
    }

    /// Sends the heartbeats that are due. While the disk stalls and that of a peer is faster, the groups try to give up
    /// their leadership as often.
    pub(super) fn send_heartbeats(&mut self) {
        let core = &mut self.core;
        let heartbeats = core.pairs.on_deadline(core.now);
        if heartbeats.is_empty() {
            return;
        }
        let times = core.disk_timer.expected(core.now);
        core.pairs.on_disk_timed(core.node, times);
        let report = report_of(times, &mut core.store);
        let wait = core.disk_wait();
        let hangs = wait.is_some() && core.disk_hangs();
        let mut has_faster_peer = false;
        for due in heartbeats {
            let is_faster = wait.is_some_and(|wait| core.pairs.disk(due.to).unwrap_or_default().is_faster_than(wait));
            has_faster_peer |= is_faster;
            let reads_report = core.versions.get(&due.to).is_some_and(|version| *version >= DISK_REPORT_VERSION);
            let heartbeat = PeerMessage::Heartbeat {
                sequence: due.sequence,
                boot: core.boot(),
                disk_stalled: hangs && is_faster,
                disk_full: core.store.is_full(),
                disk: (reads_report && core.connected.contains(&due.to)).then_some(report),
            };
            core.effects.peers.push((due.to, heartbeat));
            core.sent_reports.insert(due.to, SentReport::new(report));
        }
        if has_faster_peer {
            self.notices.add(Notice::DiskStalled);
        }
    }

    /// Notifies the next groups.
    pub(super) fn notify_groups(&mut self) {
        self.core.pairs.take_events().into_iter().for_each(|event| self.notices.add(Notice::Pair(event)));
        let all = || all_groups(&self.volumes, self.metadata.as_ref());
        let (groups, notices) = self.notices.take(self.options.groups_per_step, all);
        for notice in notices {
            let wait = if notice == Notice::DiskStalled { self.core.disk_wait() } else { None };
            if notice == Notice::DiskStalled && wait.is_none() {
                continue;
            }
            if let Notice::Connected(node) | Notice::Pair(PairEvent::Suspected(node)) = notice {
                self.on_node_changed(node, &groups);
            }
            for &group in &groups {
                with_replica!(self, group, |replica, context| match notice {
                    Notice::Pair(PairEvent::Suspected(node)) => replica.on_suspect(context, node),
                    Notice::Connected(node) | Notice::Pair(PairEvent::SupportChanged(node)) => {
                        replica.on_peer_connected(context, node);
                    }
                    Notice::DiskStalled => replica.yield_leadership(context, wait.expect("checked above")),
                });
            }
        }
    }

    /// A node connected or was suspected, which affects those of the groups that are led here and have a replica on it.
    fn on_node_changed(&mut self, node: NodeId, groups: &[GroupId]) {
        self.core.effects.changed.cluster = true;
        for group in groups {
            if let Some(volume) = self.volumes.get_mut(group).filter(|volume| volume.serving())
                && volume.replica.directory().values().any(|home| *home == node)
            {
                volume.on_replicas_changed(&mut self.core);
            }
        }
    }

    /// Exchanges heartbeats with the nodes that share a group with this one, and with no others.
    pub(crate) fn refresh_peers(&mut self) {
        let mut nodes = BTreeSet::new();
        for volume in self.volumes.values() {
            nodes.extend(volume.replica.directory().values().copied());
        }
        if let Some(metadata) = &self.metadata {
            nodes.extend(metadata.replica.directory().values().copied());
        }
        nodes.remove(&self.core.node);
        for gone in self.core.watched.difference(&nodes) {
            self.core.peer_spaces.remove(gone);
            self.core.sent_reports.remove(gone);
            self.core.pairs.forget(*gone);
        }
        for new in nodes.difference(&self.core.watched) {
            self.core.pairs.watch(self.core.now, *new);
        }
        self.core.watched = nodes;
    }
}

fn report_of(times: DiskTimes, store: &mut Store) -> DiskReport {
    let spare = store.spare_left();
    let milliseconds = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    DiskReport {
        write_ms: milliseconds(times.write),
        read_ms: milliseconds(times.read),
        reads_slowly: times.reads_slowly,
        free_blocks: u32::try_from(store.blocks_for_new()).unwrap_or(u32::MAX),
        spare_blocks: u32::try_from(spare.blocks).unwrap_or(u32::MAX),
        lacks_spare: !spare.may_grow,
    }
}

fn times_of(report: DiskReport) -> DiskTimes {
    DiskTimes {
        write: Duration::from_millis(report.write_ms.into()),
        read: Duration::from_millis(report.read_ms.into()),
        reads_slowly: report.reads_slowly,
    }
}
