//! The final comparison: all replicas of a volume have the same blocks, and so do all replicas of each of its
//! snapshots.
//!
//! Replicas cannot be compared directly: each has its own last checkpoint, and the rest in memory. But a snapshot is
//! the same entry on every replica, and the hash of its map identifies its blocks. One more snapshot of each volume,
//! taken after all faults have ended, therefore compares everything for the price of a checkpoint. Blocks are read only
//! if hashes differ, to name the first block that does.

use bytes::Bytes;
use holdfast_storage_node_metadata::catalogue::VolumeState;
use holdfast_storage_node_shard::{AdminReply, AdminRequest, VolumeReport};
use holdfast_storage_node_store::chunk::Kept;
use holdfast_storage_node_store::device::BLOCK_BYTES;
use holdfast_storage_node_store::group::{OpenError, ReadError, StoreEvent};
use holdfast_storage_node_store::store::Store;
use holdfast_testkit_oracle::stamp::Content;
use holdfast_types::id::{GroupId, SnapshotId, VolumeId};
use holdfast_types::log::LogIndex;
use holdfast_types::time::Timestamp;

use crate::disk::{CrashMode, SimDisk};
use crate::host::Power;
use crate::scenario::{HEAL_MAX, Scenario};
use crate::world::{Failure, World};

/// The answers of one replica for each block.
type Blocks = Vec<Result<Bytes, ReadError>>;

/// The final state that a volume has to reach.
struct Expected {
    volume: VolumeId,
    copies: usize,
    /// The snapshot that was taken last.
    snapshot: LogIndex,
}

impl Scenario {
    /// Checks that every volume has all its replicas and these are equal, and that clones without writes still equal
    /// their snapshots.
    pub(super) fn compare_content(&mut self) -> Result<(), Failure> {
        let mut expected = Vec::new();
        for target in 0..self.world.targets.len() {
            let copies = self.replica_count(self.world.targets[target].volume)?;
            expected.push(self.keep_last(self.world.targets[target].volume, copies)?);
        }
        let clones = self.clones()?;
        for (clone, copies) in &clones {
            expected.push(self.keep_last(*clone, *copies)?);
        }
        let all_whole = |world: &World| expected.iter().all(|expected| is_whole(world, expected));
        let all_whole = self.world.poll_until(self.world.now + HEAL_MAX, all_whole)?;
        self.world.note_snapshots();
        if let Some((volume, index)) = self.world.contradiction.take() {
            return Err(Failure::Incorrect(self.first_difference(volume, index)));
        }
        if !all_whole {
            let snapshots = |(number, report): (usize, VolumeReport)| (number, report.volume, report.snapshots);
            let copies: Vec<_> =
                expected.iter().flat_map(|it| self.world.replicas_of(it.volume)).map(snapshots).collect();
            return Err(self.stuck(&format!("a volume lacks replicas, or a replica lacks snapshots: {copies:?}")));
        }
        for Expected { volume, snapshot, .. } in &expected[self.world.targets.len()..] {
            if self.world.snapshots[&(*volume, *snapshot)] != self.world.clones[volume].hash {
                return Err(Failure::Incorrect(format!("{volume} differs from the snapshot that it began with")));
            }
            self.world.marks.insert("a clone of a snapshot");
        }
        if self.world.snapshots.len() > expected.len() {
            self.world.marks.insert("snapshots on every replica");
        }
        Ok(())
    }

    fn keep_last(&mut self, volume: VolumeId, copies: usize) -> Result<Expected, Failure> {
        let snapshot = SnapshotId::from_bytes([u8::MAX; 16]).expect("it is not zero");
        let take = AdminRequest::TakeSnapshot { volume, snapshot, name: "last".to_owned(), held: false };
        match self.ask_volume(volume, &take)? {
            AdminReply::SnapshotTaken { index } => Ok(Expected { volume, copies, snapshot: index }),
            other => Err(Failure::Incorrect(format!("taking a snapshot failed: {other:?}"))),
        }
    }

    /// The clones that were created, with their numbers of replicas: a snapshot may have been deleted before its clone
    /// was created.
    fn clones(&mut self) -> Result<Vec<(VolumeId, usize)>, Failure> {
        if self.world.clones.is_empty() {
            return Ok(Vec::new());
        }
        let AdminReply::Catalogue(catalogue) = self.ask_leader(|| AdminRequest::Catalogue)? else {
            return Err(Failure::Incorrect("unexpected answer".to_owned()));
        };
        let made = self.world.clones.keys().filter_map(|clone| Some((*clone, catalogue.volumes().get(clone)?)));
        let ready =
            made.filter(|(clone, volume)| volume.state == VolumeState::Ready && !self.world.is_beyond_repair(*clone));
        Ok(ready.map(|(clone, volume)| (clone, usize::from(volume.spec.replicas))).collect())
    }

    /// Describes the first block of a snapshot that differs between disks, with what each disk has there.
    fn first_difference(&mut self, volume: VolumeId, index: LogIndex) -> String {
        let mut blocks = 0;
        let mut copies: Vec<(usize, Blocks)> = Vec::new();
        for (number, report) in self.world.replicas_of(volume).collect::<Vec<_>>() {
            let Some(snapshot) = report.snapshots.iter().find(|snapshot| snapshot.index == index) else { continue };
            blocks = snapshot.size_bytes / BLOCK_BYTES as u64;
            self.world.crash(number, Power::Killed, CrashMode::KeepAll);
            match read_snapshot(&mut self.world.hosts[number].disk, GroupId::first(volume), index, blocks) {
                Ok(content) => copies.push((number, content)),
                Err(error) => return format!("the disk of node {number} does not open: {error}"),
            }
        }
        let differs = |block: &usize| copies.windows(2).any(|pair| pair[0].1[*block] != pair[1].1[*block]);
        let Some(block) = (0..blocks as usize).find(differs) else {
            return format!("snapshot {} of {volume} was different before, on some replica or on all", index.0);
        };
        let shown: Vec<String> =
            copies.iter().map(|(node, content)| format!("node {node} {}", show(&content[block]))).collect();
        format!("block {block} of {volume} as of entry {} differs: {}", index.0, shown.join(", "))
    }
}

/// Whether all replicas of the volume exist, and each has every snapshot.
fn is_whole(world: &World, expected: &Expected) -> bool {
    let copies: Vec<VolumeReport> = world.replicas_of(expected.volume).map(|(_, report)| report).collect();
    let held = |copy: &VolumeReport| copy.snapshots.iter().all(|it| it.held.is_some_and(|held| held.hash.is_some()));
    let has_last = |copy: &VolumeReport| copy.snapshots.last().is_some_and(|last| last.index == expected.snapshot);
    copies.len() == expected.copies && copies.iter().all(|copy| copy.replica.votes && has_last(copy) && held(copy))
}

/// Reads a snapshot from a disk that no process uses, through the store.
fn read_snapshot(disk: &mut SimDisk, group: GroupId, snapshot: LogIndex, blocks: u64) -> Result<Blocks, OpenError> {
    let (mut store, _) = Store::open(disk)?;
    let read = |block| {
        store.read_kept(group, Kept::Snapshot(snapshot.0), block, 1, block);
        loop {
            for op in store.take_ops() {
                disk.submit(Timestamp::ZERO, op);
            }
            while let Some((id, result)) = disk.complete(Timestamp(u64::MAX)) {
                store.on_completion(id, result);
            }
            for event in store.take_events() {
                if let StoreEvent::Read { result, .. } = event {
                    return result;
                }
            }
        }
    };
    Ok((0..blocks).map(read).collect())
}

fn show(block: &Result<Bytes, ReadError>) -> String {
    match block {
        Ok(bytes) => match Content::of(bytes) {
            Ok(content) => format!("has {content:?}"),
            // The block was written in sectors.
            Err(_) => format!("has bytes of checksum {:08x}", crc32c::crc32c(bytes)),
        },
        Err(error) => format!("cannot read it: {error}"),
    }
}
