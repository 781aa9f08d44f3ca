//! [`Shard`]: events in, effects out.
//!
//! This file has the state and the course of a step. The modules below have the steps' parts: messages of other nodes,
//! requests, pending work, the groups on the disk, intents of the metadata plane, and the care for damaged or outdated
//! disks.

mod awaited;
mod deadlines;
mod groups;
pub(crate) mod intents;
mod notices;
mod options;
mod peers;
mod pending;
mod recovery;
mod repair;
mod report;
mod requests;
pub(crate) mod salvage;
mod scrub;
mod set_back;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use holdfast_storage_node_consensus::liveness::disk_times::DiskWait;
use holdfast_storage_node_consensus::liveness::pairs::{PairOptions, Pairs};
use holdfast_storage_node_replica::replica::RestoreError;
use holdfast_storage_node_store::chunk::Limits;
use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_store::group::OpenError;
use holdfast_storage_node_store::ops::{DeviceError, OpId};
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::Superblock;
use holdfast_types::id::{GroupId, NodeId, ReplicaId};
use holdfast_types::time::Timestamp;
use holdfast_wire_protocol::peer::PeerMessage;
use holdfast_wire_protocol::session::Request;

use crate::access::ClientRole;
use crate::admin::AdminRequest;
use crate::core::{ClientId, Core, Effects};
use crate::lives::Lives;
use crate::metadata_group::MetadataGroup;
use crate::shard::deadlines::Deadlines;
use crate::shard::groups::with_replica;
use crate::shard::intents::Orders;
use crate::shard::notices::Notices;
pub use crate::shard::options::{INFLIGHT_BYTES_MAX, ScrubOptions, ShardOptions};
use crate::shard::recovery::LogRecovery;
use crate::shard::repair::Repairs;
use crate::shard::scrub::Scrubbing;
use crate::shard::set_back::{Noting, begin_life};
use crate::volume_group::VolumeGroup;

/// What happened. A shard is triggered only by one of these, or by its deadline.
#[derive(Clone, Debug)]
pub enum Event {
    /// `version`: the highest protocol version that both nodes support.
    PeerConnected {
        node: NodeId,
        version: u16,
    },
    PeerClosed(NodeId),
    Peer {
        from: NodeId,
        message: PeerMessage,
    },
    Client {
        client: ClientId,
        role: ClientRole,
        request: Request,
    },
    ClientClosed(ClientId),
    Device {
        id: OpId,
        result: Result<Bytes, DeviceError>,
    },
    /// The device has disappeared, whether or not an operation has noticed it.
    DeviceGone {
        reason: String,
    },
    /// Another shard of the same device has noticed that the device was set back to an older state.
    DeviceSetBack,
    Admin {
        token: u64,
        request: AdminRequest,
    },
    /// The process is about to exit: the shard hands over its leaderships. See [`Shard::is_handed_over`].
    Stop,
}

/// Why a shard cannot be opened on a disk.
#[derive(Debug, thiserror::Error)]
pub enum ShardError {
    #[error("the disk cannot be opened")]
    Open(#[from] OpenError),
    #[error("a group on the disk cannot be restored")]
    Restore(#[from] RestoreError),
    #[error("the state of group {group} on the disk cannot be read: {reason}")]
    State { group: GroupId, reason: String },
}

/// The part of a storage node that serves one disk.
pub struct Shard {
    /// What all groups share. Lent to one group at a time, for the length of a call.
    pub(crate) core: Core,
    /// Never change.
    pub(crate) options: ShardOptions,
    /// Replicas of volumes on this disk. Added at the start or when the store has created one; removed when its deletion
    /// begins. They are boxed, because a third of the places in a map are empty.
    pub(crate) volumes: BTreeMap<GroupId, Box<VolumeGroup>>,
    /// The replica of the metadata group, if this disk has one. Added and removed like those of volumes.
    pub(crate) metadata: Option<MetadataGroup>,
    /// Instructions of the metadata plane that this node is carrying out.
    pub(crate) orders: Orders,
    /// Replicas of which the disk has no usable data, or not even the name, and why. By group and replica, because
    /// peers may send messages to a former replica of a group as well as to the present one. An entry is removed only
    /// when the replica is deleted or the group is created anew.
    pub(crate) damaged: BTreeMap<(GroupId, ReplicaId), String>,
    /// Corrupt blocks, and their repair from other replicas.
    pub(crate) repairs: Repairs,
    /// When the disk is scrubbed next.
    pub(crate) scrub: Scrubbing,
    /// Replicas that have to follow a leader before they vote again. Filled at the start, or when the disk turns out to
    /// be set back; emptied as they become whole.
    pub(crate) recovery: LogRecovery,
    /// The former lives of this disk, and what this node remembers of its peers' disks.
    pub(crate) lives: Lives,
    /// How far `lives` and the consequences of a set-back are durable.
    pub(crate) noting: Noting,
    /// The next deadline of each group, as of the end of the last step.
    deadlines: Deadlines,
    /// What the groups have not heard yet about other nodes and this disk.
    notices: Notices,
    /// Set by [`Event::Stop`]: groups led here since then whose next leader is not known yet.
    handing_over: Option<BTreeSet<GroupId>>,
}

impl Shard {
    /// Opens the disk and every group on it. Blocks until recovery has finished.
    ///
    /// # Errors
    /// The disk is not formatted, is damaged beyond its redundancy, or was written by a newer build. Nothing was
    /// changed.
    pub fn open(options: ShardOptions, device: &dyn Device, now: Timestamp) -> Result<Shard, ShardError> {
        let (mut store, recovered) = Store::open_with(device, Limits::default(), options.started)?;
        let lives = begin_life(&mut store, device, options.seed).map_err(OpenError::from)?;
        let (node, boot) = (store.superblock().node, lives.boot());
        let found_damage = store.counters().corrupt_pages > 0;
        let ShardOptions { heartbeat, lease, drift_ppm, .. } = options;
        let pairs = Pairs::new(PairOptions { node, heartbeat, lease, drift_ppm, boot });
        let core = Core::new(now, store, pairs, options.seed, options.version);
        let mut shard = Shard {
            core,
            options,
            volumes: BTreeMap::new(),
            metadata: None,
            orders: Orders::default(),
            damaged: BTreeMap::new(),
            repairs: Repairs::default(),
            scrub: Scrubbing::new(options.scrub, now, found_damage),
            recovery: LogRecovery::default(),
            lives,
            noting: Noting::default(),
            deadlines: Deadlines::default(),
            notices: Notices::default(),
            handing_over: None,
        };
        for group in recovered {
            shard.add_group(group)?;
        }
        shard.refresh_peers();
        shard.refresh_deadlines();
        Ok(shard)
    }

    pub fn superblock(&self) -> &Superblock {
        self.core.store.superblock()
    }

    /// After [`Event::Stop`]: whether the process may exit. False while a group that this shard led has reachable peers
    /// and none of them leads it; the event loop limits the wait.
    pub fn is_handed_over(&self) -> bool {
        self.handing_over.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// When to call `step` even if nothing happens.
    pub fn deadline(&self) -> Option<Timestamp> {
        let metadata = self.metadata.as_ref().and_then(MetadataGroup::deadline);
        let disk = [self.core.idle_at(), self.core.space_retry_at(), self.repairs.deadline(), self.scrub.deadline()];
        let notices = (!self.notices.is_empty()).then_some(self.core.now);
        [self.deadlines.first(), notices, metadata, self.core.pairs.deadline()].into_iter().chain(disk).flatten().min()
    }

    /// Records a clean shutdown on the disk. No disk operation may be in flight any more.
    ///
    /// # Errors
    /// The disk fails.
    pub fn close(self, device: &dyn Device) -> io::Result<()> {
        self.core.store.close(device)
    }

    /// Behaves as if other groups had filled the disk; for simulations.
    pub fn set_disk_full(&mut self, full: bool) {
        self.core.store.set_full(full);
    }

    /// Processes events that happened together, with the time sampled after the last of them, and returns what to carry
    /// out.
    pub fn step(&mut self, events: Vec<Event>, now: Timestamp) -> Effects {
        let mut effects = Effects::default();
        self.step_into(events, now, &mut effects);
        effects
    }

    /// As [`Shard::step`]. It replaces `effects`, which the caller has carried out, and uses their memory again.
    pub fn step_into(&mut self, events: impl IntoIterator<Item = Event>, now: Timestamp, effects: &mut Effects) {
        debug_assert!(now >= self.core.now, "time does not go back");
        self.core.now = now;
        for event in events {
            self.on_event(event);
        }
        self.finish_step();
        effects.clear();
        std::mem::swap(effects, &mut self.core.effects);
    }

    fn finish_step(&mut self) {
        // Deadlines follow the events: an answer that has arrived must not count as overdue.
        self.on_deadlines();
        // Events and deadlines change which nodes are suspected. The groups learn it before they work.
        self.notify_groups();
        self.process_pending();
        // The work above may have found corrupt slots: their repair starts in this step, and the scrub pauses for it.
        self.drive_repairs();
        self.drive_scrub();
        // Both call the store, which may answer at once. No later event would pick up those answers.
        self.process_pending();
        // These three judge by the result of the work: the free memory, the whole groups, and the leaders.
        self.notify_turned_away();
        self.watch_recovery();
        self.hand_over();
        // After the last append of the step: the handling of a set-back waits for all that the log has by now.
        self.persist_disk_lives();
        // From here on nothing calls a group or the store, or its deadline or its disk operation would be missed.
        self.refresh_deadlines();
        self.core.submit();
        self.hold_back_groups();
        if std::mem::take(&mut self.core.groups_changed) {
            self.core.effects.groups = Some(self.groups());
        }
        self.assert_invariants();
    }

    /// What holds between two steps. Each group has asserted its own invariants when it was processed.
    fn assert_invariants(&self) {
        self.core.assert_invariants();
        self.deadlines.assert_invariants();
        assert!(self.metadata.as_ref().is_none_or(|metadata| metadata.group().is_metadata()));
        debug_assert_eq!(
            self.core.waiting_bytes,
            self.volumes.values().map(|volume| volume.waiting_bytes()).sum::<usize>()
        );
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Device { id, result } => self.core.on_completion(id, result),
            Event::DeviceGone { reason } => self.core.store.fail(DeviceError::Gone { reason }.to_string()),
            Event::DeviceSetBack => self.on_device_set_back(),
            Event::Peer { from, message } => self.on_peer(from, message),
            Event::Client { client, role, request } => self.on_client(client, &role, request),
            Event::ClientClosed(client) => {
                for volume in self.volumes.values_mut() {
                    volume.on_client_closed(&mut self.core, client);
                }
            }
            Event::PeerConnected { node, version } => self.on_peer_connected(node, version),
            Event::PeerClosed(node) => self.on_peer_closed(node),
            Event::Admin { token, request } => self.on_admin(token, request),
            Event::Stop => {
                self.handing_over.get_or_insert_default();
                self.note_soon();
            }
        }
    }

    fn on_deadlines(&mut self) {
        self.send_heartbeats();
        let now = self.core.now;
        if let Some(metadata) = self.metadata.as_mut().filter(|m| m.deadline().is_some_and(|at| at <= now)) {
            metadata.on_deadline(now);
            self.core.touched.insert(metadata.group());
        }
        self.on_group_deadlines();
    }

    /// Asks clients whose writes were rejected for lack of memory to send them again, if memory is free.
    fn notify_turned_away(&mut self) {
        for group in self.core.take_turned_away() {
            if let Some(volume) = self.volumes.get_mut(&group) {
                volume.notify_turned_away(&mut self.core);
            }
        }
    }

    /// After [`Event::Stop`], hands over the leadership of all groups. Repeated in each step, because a group may have
    /// had no peer fit to lead, or may elect a replica here meanwhile.
    fn hand_over(&mut self) {
        let Some(mut handing_over) = self.handing_over.take() else { return };
        for group in self.groups() {
            let Some(status) = self.status(group) else { continue };
            if status.leader.is_some_and(|leader| leader != status.id) {
                handing_over.remove(&group);
            } else if status.peers.iter().any(|peer| peer.reachable) {
                handing_over.insert(group);
                with_replica!(self, group, |replica, context| replica.yield_leadership(context, DiskWait::ENDLESS));
            }
        }
        self.handing_over = Some(handing_over);
        self.process_pending();
    }
}
