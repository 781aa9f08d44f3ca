//! Records the lives of disks, and distrusts this node's replicas if its own disk was set back to an older state.
//!
//! Replicas on such a disk may have forgotten votes and entries. Each step is durable before the next begins: first the
//! replicas are distrusted, then the notes record that with a boot epoch above the lost ones, and only then are
//! messages accepted from the peer that remembers more. If a crash interrupts these steps, they start again, because
//! the peer keeps what it remembers until then.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_store::store::Store;
use holdfast_types::id::{GroupId, NodeId, ReplicaId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::{DISK_LIVES_VERSION, DiskLife, PeerMessage};

use crate::lives::{Lives, SetBack};
use crate::shard::Shard;
use crate::shard::notices::Notice;
use crate::shard::options::fold;

/// How often the progress of peers' disks is written to the notes while it continues. It is also written when a peer
/// disconnects. A power failure of all nodes loses no more than this; the cost for a busy disk is one more write.
const NOTED_EVERY: Duration = Duration::from_secs(10);

/// The metadata plane may have planned a replica that other nodes know already and that is not created here yet. Its
/// creation takes less than this.
const CREATED_WITHIN: Duration = Duration::from_secs(3);

/// When the notes must be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    #[default]
    Never,
    Later,
    Now,
}

/// How far the consequences of a set-back are durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SetBackStep {
    #[default]
    Done,
    /// The replicas were distrusted, or the boot epoch was raised, in this step.
    Begun,
    /// The replicas' hard states are in the log, up to this batch.
    Log { sequence: u64 },
    /// The notes are being written with this number.
    Notes { number: u64 },
}

#[derive(Debug, Default)]
pub(crate) struct Noting {
    /// Whether something is remembered that the notes do not contain yet.
    due: Due,
    /// When the notes were last written for that reason.
    noted_at: Timestamp,
    /// Progress of handling a set-back. Answers to peers wait until it is `Done`.
    set_back_step: SetBackStep,
    /// Groups without a replica here for which other nodes send messages to one. At most as many as the groups on their
    /// disks.
    missing: BTreeMap<GroupId, MissingReplica>,
}

#[derive(Clone, Copy, Debug)]
struct MissingReplica {
    replica: ReplicaId,
    since: Timestamp,
    /// The node that sent the last message to it.
    sender: NodeId,
}

impl Noting {
    /// The missing replicas to which this node has sent the last message.
    pub(crate) fn missed_by(&self, node: NodeId) -> Vec<(GroupId, ReplicaId)> {
        let missed = self.missing.iter().filter(|(_, missing)| missing.sender == node);
        missed.map(|(group, missing)| (*group, missing.replica)).collect()
    }

    pub(crate) fn on_group_created(&mut self, group: GroupId) {
        self.missing.remove(&group);
    }
}

/// Records the new life on the disk before any peer learns of it: a life that a peer remembers and the disk does not
/// know would count as lost.
pub(crate) fn begin_life(store: &mut Store, device: &dyn Device, seed: u128) -> io::Result<Lives> {
    let (disk, boot) = (store.superblock().disk, store.superblock().boot_epoch);
    // The seed differs at every start, and so does any odd multiple of it.
    let life = fold(seed).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let lives = Lives::begin(store.notes(), disk, life, boot, store.sequence_at_open());
    store.note_at_start(device, lives.notes())?;
    Ok(lives)
}

impl Shard {
    pub(crate) fn on_peer_met(&mut self, node: NodeId, version: u16) {
        self.lives.on_connected(node, version);
        if version >= DISK_LIVES_VERSION {
            // Sent before any message of a group. Otherwise the peer would have to ask, and to receive those messages
            // again.
            self.send_remembered(node);
            self.send_life(node);
        } else {
            self.notices.add(Notice::Connected(node));
        }
    }

    /// Writes the notes in this step if they would have been written later.
    pub(crate) fn note_soon(&mut self) {
        if self.noting.due == Due::Later {
            self.noting.due = Due::Now;
        }
    }

    fn send_remembered(&mut self, node: NodeId) {
        let life = self.lives.remembered_of(node);
        self.core.effects.peers.push((node, PeerMessage::DiskRemembered { life }));
    }

    /// Reports how far this disk is, if the peer does not know.
    pub(crate) fn send_life(&mut self, node: NodeId) {
        // A new life or boot epoch must be durable before a peer remembers it.
        if self.noting.set_back_step == SetBackStep::Done
            && let Some((life, heard)) = self.lives.take_report(node, self.core.store.flushed_sequence())
        {
            self.core.effects.peers.push((node, PeerMessage::DiskLife { life, heard }));
        }
    }

    pub(crate) fn on_disk_life(&mut self, from: NodeId, life: DiskLife, heard: bool) {
        if !heard {
            return self.send_remembered(from);
        }
        self.lives.make_space_for(from, &self.core.watched);
        let due = if self.lives.remember(from, life) { Due::Now } else { Due::Later };
        self.noting.due = self.noting.due.max(due);
    }

    pub(crate) fn on_disk_remembered(&mut self, from: NodeId, remembered: Option<DiskLife>) {
        if self.noting.set_back_step != SetBackStep::Done {
            return; // The peer is asked again afterwards.
        }
        if let Some(remembered) = remembered {
            if self.lives.is_doubted_by(from, &remembered) {
                return self.on_set_back(from, &remembered);
            }
            if self.lives.pass_former_disk(&remembered) {
                self.noting.set_back_step = SetBackStep::Begun;
                return;
            }
        }
        if self.lives.on_memory_handled(from) {
            self.notices.add(Notice::Connected(from));
        }
        self.send_life(from);
    }

    /// Drops the messages of groups to peers that may still prove that this disk was set back. The groups send again
    /// when they are notified of the connection.
    pub(crate) fn hold_back_groups(&mut self) {
        let is_of_group =
            |message: &PeerMessage| matches!(message, PeerMessage::Raft { .. } | PeerMessage::Delta { .. });
        self.core.effects.peers.retain(|(to, message)| !is_of_group(message) || self.lives.exchanges_groups_with(*to));
    }

    /// The set-back of this disk, if it was noticed since this start, or if the replicas here are not whole yet.
    pub(crate) fn set_back_now(&self) -> Option<SetBack> {
        let noticed_now = |set_back: &SetBack| set_back.noticed_in == self.lives.boot();
        let reported = self.lives.set_back().filter(|_| !self.options.trusts_disk);
        reported.filter(|set_back| noticed_now(set_back) || !self.recovery.is_over())
    }

    /// Another node sends messages to a replica that does not exist here. Returns whether that replica was lost: on a
    /// disk that was set back, it had been created in the lost time, unless it is only about to be created.
    pub(crate) fn is_lost_since_set_back(&mut self, sender: NodeId, group: GroupId, replica: ReplicaId) -> bool {
        if self.lives.set_back().is_none() {
            return false;
        }
        let now = self.core.now;
        let known = self.noting.missing.get(&group).filter(|missing| missing.replica == replica);
        let since = known.map_or(now, |missing| missing.since);
        self.noting.missing.insert(group, MissingReplica { replica, since, sender });
        now.since(since) >= CREATED_WITHIN
    }

    fn on_set_back(&mut self, noticed_by: NodeId, remembered: &DiskLife) {
        self.lives.on_set_back(noticed_by, remembered, self.core.store.flushed_sequence());
        self.noting.set_back_step = SetBackStep::Begun;
        let trusts_disk = self.options.trusts_disk;
        if !trusts_disk {
            self.distrust_replicas();
        }
        self.core.effects.set_back = self.lives.set_back().filter(|_| !trusts_disk);
        self.core.effects.changed.cluster = true;
    }

    /// Another shard of the same device was set back, so this one was too. The peers that can prove it may be away.
    pub(crate) fn on_device_set_back(&mut self) {
        let has_noticed = self.lives.set_back().is_some_and(|set_back| set_back.noticed_in == self.lives.boot());
        let is_being_handled = has_noticed && !self.recovery.is_over();
        if !self.options.trusts_disk && !is_being_handled {
            self.distrust_replicas();
            self.core.effects.changed.cluster = true;
        }
    }

    /// Continues the handling of a set-back, and writes the notes when they are due. Called when all work of the step
    /// has reached the store.
    pub(crate) fn persist_disk_lives(&mut self) {
        let store = &mut self.core.store;
        match self.noting.set_back_step {
            SetBackStep::Begun => self.noting.set_back_step = SetBackStep::Log { sequence: store.appended_sequence() },
            SetBackStep::Log { sequence } if sequence <= store.flushed_sequence() => {
                self.noting.set_back_step = SetBackStep::Notes { number: store.note(self.lives.notes()) };
            }
            SetBackStep::Notes { number } if number <= store.noted() => {
                self.noting.set_back_step = SetBackStep::Done;
                self.core.pairs.raise_boot(self.lives.boot());
                self.core.connected.clone().into_iter().for_each(|node| self.send_life(node));
            }
            SetBackStep::Log { .. } | SetBackStep::Notes { .. } => {}
            SetBackStep::Done => {
                let now = self.core.now;
                let due = match self.noting.due {
                    Due::Never => false,
                    Due::Later => self.noting.noted_at + NOTED_EVERY <= now,
                    Due::Now => true,
                };
                if due {
                    self.noting.due = Due::Never;
                    self.noting.noted_at = now;
                    store.note(self.lives.notes());
                }
            }
        }
    }
}
