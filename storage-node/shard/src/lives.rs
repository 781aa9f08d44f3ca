//! [`Lives`]: the former lives of this disk, what peers remember of them, and what this node remembers of its peers'
//! disks.
//!
//! A life lasts from one start of the node to the next. The sequence number of the log's batches rises across all
//! lives, and a later start never lacks a batch that was flushed. So if a disk has less than a peer remembers, or does
//! not know a life that a peer remembers, then it was set back: its host was restored from a snapshot, or the disk was
//! replaced by an older copy of it.
//!
//! Each node reports to its peers how far its disk is. On every new connection, a peer first sends what it remembers of
//! this node, and until then the node exchanges nothing about groups with this peer. Only afterwards does the new life
//! replace the former one in the peer's memory. What is remembered is stored in the notes of the disk: a new life
//! immediately, its progress from time to time. So after a power failure of all nodes, a disk that was set back by less
//! than that interval may go unnoticed.
//!
//! A host that is restored with its memory continues in the same life. Its connections break, and a peer then
//! remembers more of that life than the process knows to have reported. The progress of the disk itself would prove
//! nothing, because it goes on after the restore. Every set-back that is noticed begins a new life.
//!
//! The boot epoch is stored here too. It must also rise on a disk that was set back or replaced, because leaders and
//! peers distinguish the lives of a node by it. It starts at the wall clock's seconds, and is raised above what a peer
//! remembers if that is not enough.
//!
//! Pure: no disk, no clock. The consequences for the replicas are in `set_back`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_types::fields::{FieldError, Reader};
use holdfast_types::id::{DiskId, NodeId};
use holdfast_wire_protocol::peer::{DISK_LIVES_VERSION, DiskLife};

use crate::bugs;

/// Lives that are stored, including the present one. For an older life that a peer remembers, only the length of the
/// log is compared.
const LIVES_MAX: usize = 64;
/// Nodes whose disks are remembered: as many as fit into the notes. In a cluster that spreads its replicas, no node
/// shares groups with more. At this limit, a peer that shares a group takes the place of one that shares none.
const REMEMBERED_MAX: usize = 768;
const NOTES_VERSION: u8 = 1;
const REMEMBERED_BYTES: usize = 56;
/// Upper bound for the fields before the lists, and for the lengths of the lists.
const FIXED_BYTES: usize = 64;

const _: () = assert!(
    FIXED_BYTES + LIVES_MAX * 16 + REMEMBERED_MAX * REMEMBERED_BYTES
        <= holdfast_storage_node_store::notes::NOTES_BYTES_MAX
);

/// A life of this disk, and how far its log was when the life began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Past {
    life: u64,
    began_at: u64,
}

/// The disk was set back to an older state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetBack {
    /// The node that remembers a later state.
    pub noticed_by: NodeId,
    /// The boot epoch since it was noticed. Memories of lives with lower boot epochs have been handled.
    pub noticed_in: u64,
}

/// What this node and a peer have exchanged since this node started.
#[derive(Clone, Copy, Debug, Default)]
struct Exchange {
    /// The peer has sent what it remembers on the present connection, and that has been handled.
    heard: bool,
    /// How far this disk was when that was last reported on the present connection.
    reported: Option<u64>,
    /// The most that the peer can remember of the present life: the last report on any connection after `heard`.
    remembered_max: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Lives {
    /// This disk's identifier.
    disk: DiskId,
    /// This life's boot epoch. Raised when the disk turns out to be set back.
    boot: u64,
    /// Lives of this disk, oldest first; the last one is the present life.
    past: Vec<Past>,
    /// Set when a peer proves that the disk was set back; stored across restarts.
    set_back: Option<SetBack>,
    /// What this node remembers of its peers' disks.
    remembered: BTreeMap<NodeId, DiskLife>,
    exchanges: BTreeMap<NodeId, Exchange>,
    /// Connected peers with a version that knows disk lives.
    reporting: BTreeSet<NodeId>,
}

impl Lives {
    /// Begins a life on a disk whose log ends at `flushed`, with a boot epoch of at least `boot_min`. What the notes do
    /// not contain is unknown, for example after an older version has used the disk.
    pub(crate) fn begin(notes: &Bytes, disk: DiskId, life: u64, boot_min: u64, flushed: u64) -> Lives {
        let Noted { boot, past, set_back, remembered } = Noted::decode(notes).unwrap_or_default();
        let boot = boot_min.max(boot + 1);
        let exchanges = BTreeMap::new();
        let mut lives = Lives { disk, boot, past, set_back, remembered, exchanges, reporting: BTreeSet::new() };
        lives.add_life(life, flushed);
        lives
    }

    fn add_life(&mut self, life: u64, flushed: u64) {
        if self.past.len() == LIVES_MAX {
            self.past.remove(0);
        }
        self.past.push(Past { life: life.max(1), began_at: flushed });
        self.exchanges.values_mut().for_each(|exchange| (exchange.reported, exchange.remembered_max) = (None, None));
    }

    pub(crate) fn notes(&self) -> Bytes {
        let mut notes = BytesMut::new();
        notes.put_u8(NOTES_VERSION);
        notes.put_u64_le(self.boot);
        notes.put_u8(u8::from(self.set_back.is_some()));
        if let Some(SetBack { noticed_by, noticed_in }) = self.set_back {
            notes.put_slice(&noticed_by.to_bytes());
            notes.put_u64_le(noticed_in);
        }
        notes.put_u16_le(self.past.len() as u16);
        for Past { life, began_at } in &self.past {
            notes.put_u64_le(*life);
            notes.put_u64_le(*began_at);
        }
        notes.put_u16_le(self.remembered.len() as u16);
        for (node, DiskLife { disk, life, boot, flushed }) in &self.remembered {
            notes.put_slice(&node.to_bytes());
            notes.put_slice(&disk.to_bytes());
            notes.put_u64_le(*life);
            notes.put_u64_le(*boot);
            notes.put_u64_le(*flushed);
        }
        notes.freeze()
    }

    pub(crate) fn set_back(&self) -> Option<SetBack> {
        self.set_back
    }

    pub(crate) fn boot(&self) -> u64 {
        self.boot
    }

    fn life(&self) -> u64 {
        self.past.last().expect("this one is the last").life
    }

    pub(crate) fn on_connected(&mut self, node: NodeId, version: u16) {
        if version >= DISK_LIVES_VERSION {
            self.reporting.insert(node);
        } else {
            self.reporting.remove(&node);
        }
        let exchange = self.exchanges.entry(node).or_default();
        exchange.heard = false;
        exchange.reported = None;
    }

    /// Whether to exchange messages about groups with this peer: not before it has sent what it remembers, if its
    /// version can.
    pub(crate) fn exchanges_groups_with(&self, node: NodeId) -> bool {
        let heard = self.exchanges.get(&node).is_some_and(|exchange| exchange.heard);
        heard || !self.reporting.contains(&node)
    }

    /// What to report to the peer now, if anything, and whether the peer's own memory has been handled.
    pub(crate) fn take_report(&mut self, node: NodeId, flushed: u64) -> Option<(DiskLife, bool)> {
        if !self.reporting.contains(&node) {
            return None;
        }
        let exchange = self.exchanges.entry(node).or_default();
        if exchange.heard && exchange.reported == Some(flushed) {
            return None;
        }
        exchange.reported = Some(flushed);
        let heard = exchange.heard;
        if heard {
            exchange.remembered_max = Some(flushed);
        }
        Some((self.own(flushed), heard))
    }

    /// The present life, with a log that is durable up to `flushed`.
    pub(crate) fn own(&self, flushed: u64) -> DiskLife {
        DiskLife { disk: self.disk, life: self.life(), boot: self.boot, flushed }
    }

    /// Makes space for the disk of a peer that shares a group with this one, as those of `watched` do.
    pub(crate) fn make_space_for(&mut self, node: NodeId, watched: &BTreeSet<NodeId>) {
        let needs_space = self.remembered.len() == REMEMBERED_MAX && !self.remembered.contains_key(&node);
        if needs_space
            && watched.contains(&node)
            && !bugs::STRANGERS_FILL_MEMORY.is_planted()
            && let Some(stranger) = self.remembered.keys().copied().find(|known| !watched.contains(known))
        {
            self.remembered.remove(&stranger);
        }
    }

    /// Records how far a peer's disk is. Returns whether that is another life than the one remembered.
    pub(crate) fn remember(&mut self, node: NodeId, reported: DiskLife) -> bool {
        let known = self.remembered.get(&node).copied();
        if known.is_none() && self.remembered.len() == REMEMBERED_MAX {
            return false;
        }
        let same = known.filter(|known| (known.disk, known.life) == (reported.disk, reported.life));
        let flushed = same.map_or(reported.flushed, |known| known.flushed.max(reported.flushed));
        self.remembered.insert(node, DiskLife { flushed, ..reported });
        same.is_none()
    }

    /// What this node remembers of the peer's disk.
    pub(crate) fn remembered_of(&self, node: NodeId) -> Option<DiskLife> {
        self.remembered.get(&node).copied()
    }

    /// Whether what a peer remembers proves that this disk was set back, and this has not been handled yet.
    pub(crate) fn is_doubted_by(&self, peer: NodeId, remembered: &DiskLife) -> bool {
        if bugs::SET_BACK_DISK_TRUSTED.is_planted() {
            return false;
        }
        let DiskLife { disk, life, boot, flushed } = *remembered;
        if disk != self.disk || self.set_back.is_some_and(|known| boot < known.noticed_in) {
            return false;
        }
        match self.past.iter().rposition(|past| past.life == life) {
            Some(place) if place + 1 == self.past.len() => {
                let remembered_max = self.exchanges.get(&peer).and_then(|exchange| exchange.remembered_max);
                remembered_max < Some(flushed) && !bugs::RESTORED_MEMORY_TRUSTED.is_planted()
            }
            Some(place) => self.past[place + 1].began_at < flushed,
            // The life is older than all that are stored, or was lost.
            None => self.past[0].began_at < flushed,
        }
    }

    /// Raises the boot epoch and begins a life; the caller uses both once the notes are durable. `flushed`: how far the
    /// log is.
    pub(crate) fn on_set_back(&mut self, noticed_by: NodeId, remembered: &DiskLife, flushed: u64) {
        self.boot = self.boot.max(remembered.boot + 1);
        self.set_back = Some(SetBack { noticed_by, noticed_in: self.boot });
        // A second restore of the same memory finds a higher boot epoch remembered, and so begins another life.
        self.add_life(self.life().wrapping_add(self.boot), flushed);
    }

    /// Raises the boot epoch above that of a former disk of this node, whose clock may have been ahead. Returns whether
    /// that was needed; the caller uses the epoch once the notes are durable.
    pub(crate) fn pass_former_disk(&mut self, remembered: &DiskLife) -> bool {
        let is_behind = remembered.disk != self.disk && remembered.boot >= self.boot;
        if !is_behind || bugs::BOOT_EPOCH_FALLS.is_planted() {
            return false;
        }
        self.boot = remembered.boot + 1;
        true
    }

    /// What this peer remembers has been handled. Returns whether that is new on the present connection.
    pub(crate) fn on_memory_handled(&mut self, node: NodeId) -> bool {
        let exchange = self.exchanges.entry(node).or_default();
        let is_new = !std::mem::replace(&mut exchange.heard, true);
        if is_new {
            exchange.reported = None;
        }
        is_new
    }
}

#[derive(Debug, Default)]
struct Noted {
    boot: u64,
    past: Vec<Past>,
    set_back: Option<SetBack>,
    remembered: BTreeMap<NodeId, DiskLife>,
}

impl Noted {
    /// `None`: the notes are empty, or a later version wrote them.
    fn decode(notes: &[u8]) -> Option<Noted> {
        let mut reader = Reader::new("notes", notes);
        if reader.u8("version") != Ok(NOTES_VERSION) {
            return None;
        }
        Noted::read(&mut reader).ok()
    }

    fn read(reader: &mut Reader<'_>) -> Result<Noted, FieldError> {
        let mut noted = Noted { boot: reader.u64("boot")?, ..Noted::default() };
        if reader.u8("set_back")? != 0 {
            let noticed_by = reader.id("noticed_by", NodeId::from_bytes)?;
            noted.set_back = Some(SetBack { noticed_by, noticed_in: reader.u64("noticed_in")? });
        }
        for _ in 0..reader.u16("past")? {
            noted.past.push(Past { life: reader.u64("life")?, began_at: reader.u64("began_at")? });
        }
        for _ in 0..reader.u16("remembered")? {
            let node = reader.id("node", NodeId::from_bytes)?;
            let life = DiskLife {
                disk: reader.id("disk", DiskId::from_bytes)?,
                life: reader.u64("life")?,
                boot: reader.u64("boot")?,
                flushed: reader.u64("flushed")?,
            };
            noted.remembered.insert(node, life);
        }
        Ok(noted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: u8 = 1;
    const PEER: u8 = 2;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16]).unwrap()
    }

    fn disk(number: u8) -> DiskId {
        DiskId::from_bytes([number; 16]).unwrap()
    }

    /// The state of `NODE`'s disk; a clone is a copy from which the disk can be set back.
    #[derive(Clone, Default)]
    struct Disk {
        notes: Bytes,
        boot: u64,
        flushed: u64,
    }

    impl Disk {
        fn start(&mut self, life: u64) -> Lives {
            self.boot += 1;
            let lives = Lives::begin(&self.notes, disk(NODE), life, self.boot, self.flushed);
            self.notes = lives.notes();
            lives
        }
    }

    /// The node and its peer exchange what they remember. Returns whether the disk turned out to be set back.
    fn meet(lives: &mut Lives, at: &mut Disk, peer: &mut Lives) -> bool {
        lives.on_connected(node(PEER), DISK_LIVES_VERSION);
        assert!(!lives.exchanges_groups_with(node(PEER)));
        let remembered = peer.remembered_of(node(NODE));
        let doubted = remembered.is_some_and(|remembered| lives.is_doubted_by(node(PEER), &remembered));
        if let Some(remembered) = remembered.filter(|_| doubted) {
            lives.on_set_back(node(PEER), &remembered, at.flushed);
            assert!(!lives.is_doubted_by(node(PEER), &remembered), "handled once");
            at.notes = lives.notes();
        }
        lives.on_memory_handled(node(PEER));
        assert!(lives.exchanges_groups_with(node(PEER)));
        take_report(lives, at, peer);
        doubted
    }

    fn take_report(lives: &mut Lives, at: &Disk, peer: &mut Lives) {
        if let Some((life, heard)) = lives.take_report(node(PEER), at.flushed) {
            assert!(heard);
            peer.remember(node(NODE), life);
        }
        assert_eq!(lives.take_report(node(PEER), at.flushed), None, "the same state is not sent twice");
    }

    fn peer() -> Lives {
        Lives::begin(&Bytes::new(), disk(PEER), 1, 1, 0)
    }

    #[test]
    fn a_disk_that_lost_nothing_is_never_doubted() {
        let (mut at, mut peer) = (Disk::default(), peer());
        for life in 1..200 {
            let mut lives = at.start(life);
            // Some lives are reported to the peer completely, some only at their beginning, some not at all.
            if life % 3 > 0 {
                assert!(!meet(&mut lives, &mut at, &mut peer));
            }
            at.flushed += life % 5;
            if life % 3 == 1 {
                take_report(&mut lives, &at, &mut peer);
            }
            at.flushed += life % 2;
            if life % 50 == 0 {
                at.notes = Bytes::new(); // As on a disk that lost its notes, or that an older version has used.
            }
        }
    }

    #[test]
    fn a_disk_that_was_set_back_is_doubted_once() {
        for (lived_on, restarts) in [(1, 0), (1, 1), (50, 0), (50, 3)] {
            let (mut at, mut peer) = (Disk::default(), peer());
            let mut lives = at.start(1);
            at.flushed = 10;
            assert!(!meet(&mut lives, &mut at, &mut peer));
            let copy = at.clone();
            at.flushed += lived_on;
            let mut lives = if restarts > 0 { at.start(2) } else { lives };
            assert!(!meet(&mut lives, &mut at, &mut peer));

            let mut at = copy;
            for restart in 0..restarts {
                // Without the peer, the disk advances beyond what the peer remembers, in lives with the same boot
                // epochs.
                at.start(100 + restart);
                at.flushed += 100;
            }
            let mut lives = at.start(200);
            assert!(meet(&mut lives, &mut at, &mut peer), "{lived_on} {restarts}");
            assert!(!meet(&mut lives, &mut at, &mut peer));
            let mut lives = at.start(201);
            assert!(!meet(&mut lives, &mut at, &mut peer));
        }
    }

    #[test]
    fn a_host_that_is_restored_with_its_memory_is_doubted_once_for_each_restore() {
        let at_the_snapshot = |peer: &mut Lives| {
            let mut at = Disk::default();
            let mut lives = at.start(1);
            assert!(!meet(&mut lives, &mut at, peer));
            (lives, at)
        };
        let mut remembering = peer();
        let (mut lives, mut at) = at_the_snapshot(&mut remembering);
        at.flushed += 10;
        take_report(&mut lives, &at, &mut remembering);
        for written_since_restore in [100, 1, 100] {
            let (mut lives, mut at) = at_the_snapshot(&mut peer());
            at.flushed += written_since_restore;
            assert!(meet(&mut lives, &mut at, &mut remembering));
            assert!(!meet(&mut lives, &mut at, &mut remembering));
            at.flushed += 1;
            let mut lives = at.start(written_since_restore + 1000);
            assert!(!meet(&mut lives, &mut at, &mut remembering));
        }
    }

    #[test]
    fn memories_of_several_peers_of_one_lost_time_are_handled_once() {
        let (mut at, mut one, mut other) = (Disk::default(), peer(), peer());
        let mut lives = at.start(1);
        let copy = at.clone();
        for (life, peer) in [(2, &mut one), (3, &mut other)] {
            at.flushed += 10;
            assert!(!meet(&mut lives, &mut at, peer));
            lives = at.start(life);
        }
        let mut at = copy;
        // The wall clock shows a later time.
        at.boot = 1000;
        let mut lives = at.start(9);
        assert!(meet(&mut lives, &mut at, &mut one));
        assert!(!meet(&mut lives, &mut at, &mut other));
    }

    fn remembers_a_late_peer_with_a_shared_group() -> bool {
        let (mut lives, life) = (peer(), DiskLife { disk: disk(9), life: 1, boot: 2, flushed: 3 });
        let numbered = |number: usize| NodeId::from_bytes((number as u128 + 1).to_be_bytes()).unwrap();
        let watched = BTreeSet::from([numbered(0), numbered(REMEMBERED_MAX + 1)]);
        for node in (0..REMEMBERED_MAX + 2).map(numbered) {
            lives.make_space_for(node, &watched);
            lives.remember(node, life);
        }
        watched.iter().all(|node| lives.remembered_of(*node).is_some())
    }

    #[test]
    fn a_full_memory_keeps_the_peers_that_share_a_group() {
        assert!(remembers_a_late_peer_with_a_shared_group());
        #[cfg(debug_assertions)]
        assert!(!holdfast_testkit_planted::with(
            bugs::STRANGERS_FILL_MEMORY,
            remembers_a_late_peer_with_a_shared_group
        ));
    }

    #[test]
    fn a_full_memory_fits_the_notes() {
        let mut lives = peer();
        for number in 0..REMEMBERED_MAX as u128 + 9 {
            let node = NodeId::from_bytes((number + 1).to_be_bytes()).unwrap();
            lives.remember(node, DiskLife { disk: disk(9), life: 1, boot: 2, flushed: 3 });
        }
        lives.on_set_back(node(3), &DiskLife { disk: disk(9), life: 1, boot: 2, flushed: 3 }, 0);
        for life in 2..LIVES_MAX as u64 + 9 {
            lives = Lives::begin(&lives.notes(), disk(PEER), life, 1, life);
        }
        let notes = lives.notes();
        assert!(notes.len() <= holdfast_storage_node_store::notes::NOTES_BYTES_MAX);
        let again = Noted::decode(&notes).unwrap();
        assert_eq!((again.past, again.remembered), (lives.past.clone(), lives.remembered.clone()));
        for length in (0..notes.len()).step_by(101).chain([notes.len() - 1]) {
            assert!(Noted::decode(&notes[..length]).is_none(), "{length} of {} bytes", notes.len());
        }
    }
}
