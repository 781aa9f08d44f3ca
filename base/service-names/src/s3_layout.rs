//! [`Layout`]: which volumes an S3 store needs for a size. A replica has to fit on one disk, so this plays the placement through.
//! The cluster may choose other disks, and then the next plan begins from those.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::s3::{
    DATA_HEAD_BYTES, DATA_VOLUMES_MAX, RESERVED_SEGMENTS, SEGMENT_BYTES, SEGMENTS_MAX, STORE_BYTES, index_volume_bytes,
    segments_of, size_of_store,
};

/// A store gets enough data volumes for all nodes and disks, up to this number, as long as each has this size.
const SPREAD_VOLUMES_MAX: u64 = 16;
const SPREAD_VOLUME_BYTES_MIN: u64 = 256 << 20;
/// The disks of the index keep room for it to grow by so many times its size: the first of these that leaves enough for the data.
const INDEX_GROWTHS: [u64; 4] = [15, 3, 1, 0];

#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// By their identifiers.
    pub disks: BTreeMap<String, Disk>,
    /// Of a new volume.
    pub replicas: usize,
    /// By their parts.
    pub volumes: Vec<Volume>,
}

#[derive(Clone, Debug)]
pub struct Disk {
    /// Or its zone, if each replica needs one of its own.
    pub node: String,
    /// What volumes may still claim.
    pub free_bytes: u64,
    pub takes_new_volumes: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Volume {
    pub bytes: u64,
    /// The part of those that its disks have promised already.
    pub claimed_bytes: u64,
    /// Empty: it does not exist yet.
    pub disks: Vec<String>,
    /// It must not grow.
    pub is_fixed: bool,
}

/// The disks have room only for a store of this many bytes.
#[derive(Debug, PartialEq, Eq)]
pub struct TooLarge(pub u64);

impl Layout {
    /// The sizes that the volumes need, by their parts. None shrinks, and the index grows only as far as the disks allow.
    ///
    /// # Errors
    /// A new index, or the data volumes, do not fit.
    pub fn volume_sizes(mut self, store_bytes: u64, index_quota_bytes: u64) -> Result<Vec<u64>, TooLarge> {
        let store_bytes = store_bytes.min(*STORE_BYTES.end());
        self.volumes.resize_with(self.volumes.len().max(1), Volume::default);
        let index = &self.volumes[0];
        // The cluster moves a volume that has to grow, but an index with a class of its own cannot use the disks of the data.
        let can_move = index.disks.is_empty() || index.disks.iter().any(|id| self.takes_new_volumes(id));
        let room_elsewhere = if can_move { self.room_on(&self.emptiest_disks()) } else { 0 };
        let room = room_elsewhere.max(index.claimed_bytes + self.room_on(&index.disks));
        let desired_bytes = index_volume_bytes(index_quota_bytes);
        if index.bytes == 0 && desired_bytes > room {
            return Err(TooLarge(0));
        }
        self.volumes[0].bytes = index.bytes.max(desired_bytes.min(room - room % SEGMENT_BYTES));
        for part in 0..self.volumes.len() {
            if self.volumes[part].disks.is_empty() {
                self.volumes[part].disks = self.emptiest_disks();
            }
            self.claim(part, self.volumes[part].bytes.saturating_sub(self.volumes[part].claimed_bytes));
        }
        let mut possible_bytes = 0;
        for growth in INDEX_GROWTHS {
            let mut layout = self.clone();
            layout.claim(0, growth * self.volumes[0].bytes);
            layout.extend(store_bytes);
            let sizes: Vec<_> = layout.volumes.iter().map(|volume| volume.bytes).collect();
            possible_bytes = size_of_store(&sizes[1..]);
            if possible_bytes >= store_bytes {
                return Ok(sizes);
            }
        }
        Err(TooLarge(possible_bytes))
    }

    /// First towards volumes of one size, and then wherever there is room.
    fn extend(&mut self, store_bytes: u64) {
        let segments = store_bytes.div_ceil(SEGMENT_BYTES) + RESERVED_SEGMENTS;
        let disks = self.disks.values().filter(|disk| disk.takes_new_volumes).count();
        let spread = self.emptiest_disk_of_each_node().len().max(disks / self.replicas.max(1)) as u64;
        let spread = spread.min(SPREAD_VOLUMES_MAX).min(store_bytes / SPREAD_VOLUME_BYTES_MIN);
        let count = spread.max(segments.div_ceil(SEGMENTS_MAX)).max(self.volumes.len() as u64 - 1);
        let mut missing =
            segments.saturating_sub(self.volumes[1..].iter().map(|volume| segments_of(volume.bytes)).sum());
        for (parts, segments_max) in [(count as usize, segments.div_ceil(count)), (DATA_VOLUMES_MAX, SEGMENTS_MAX)] {
            for part in 1..=parts {
                if missing == 0 || part == self.volumes.len() && !self.add_volume() {
                    break;
                }
                let volume = &self.volumes[part];
                let room = if volume.is_fixed { 0 } else { self.room_on(&volume.disks) / SEGMENT_BYTES };
                let added = missing.min(room).min(segments_max.saturating_sub(segments_of(volume.bytes)));
                self.volumes[part].bytes += added * SEGMENT_BYTES;
                self.claim(part, added * SEGMENT_BYTES);
                missing -= added;
            }
        }
    }

    /// Returns whether there is room for one with a segment.
    fn add_volume(&mut self) -> bool {
        let disks = self.emptiest_disks();
        if disks.len() < self.replicas || self.room_on(&disks) < DATA_HEAD_BYTES + SEGMENT_BYTES {
            return false;
        }
        self.volumes.push(Volume { bytes: DATA_HEAD_BYTES, disks, ..Volume::default() });
        self.claim(self.volumes.len() - 1, DATA_HEAD_BYTES);
        true
    }

    fn emptiest_disks(&self) -> Vec<String> {
        let free_at =
            |node: &str| self.disks.values().filter(|disk| disk.node == node).map(|disk| disk.free_bytes).sum::<u64>();
        let mut disks: Vec<_> = self.emptiest_disk_of_each_node().into_iter().collect();
        disks.sort_by_cached_key(|(node, id)| Reverse((self.disks[*id].free_bytes, free_at(node))));
        disks.into_iter().take(self.replicas).map(|(_, id)| id.to_owned()).collect()
    }

    fn emptiest_disk_of_each_node(&self) -> BTreeMap<&str, &str> {
        let mut emptiest = BTreeMap::<&str, &str>::new();
        for (id, disk) in self.disks.iter().filter(|(_, disk)| disk.takes_new_volumes) {
            if emptiest.get(disk.node.as_str()).is_none_or(|other| self.disks[*other].free_bytes < disk.free_bytes) {
                emptiest.insert(&disk.node, id);
            }
        }
        emptiest
    }

    fn takes_new_volumes(&self, disk: &str) -> bool {
        self.disks.get(disk).is_some_and(|disk| disk.takes_new_volumes)
    }

    fn room_on(&self, disks: &[String]) -> u64 {
        disks.iter().filter_map(|id| self.disks.get(id)).map(|disk| disk.free_bytes).min().unwrap_or(0)
    }

    fn claim(&mut self, part: usize, bytes: u64) {
        for id in &self.volumes[part].disks {
            if let Some(disk) = self.disks.get_mut(id) {
                disk.free_bytes = disk.free_bytes.saturating_sub(bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::desired_index_quota;

    const GIB: u64 = 1 << 30;

    fn cluster(nodes: usize, disks: usize, free_bytes: u64) -> Layout {
        let disk = |number: usize| {
            (number.to_string(), Disk { node: (number % nodes).to_string(), free_bytes, takes_new_volumes: true })
        };
        Layout { disks: (0..nodes * disks).map(disk).collect(), replicas: 3, volumes: Vec::new() }
    }

    fn plan(layout: Layout, store_bytes: u64) -> Result<Vec<u64>, TooLarge> {
        layout.volume_sizes(store_bytes, desired_index_quota(store_bytes, 0))
    }

    #[test]
    fn a_store_of_any_size_fits_its_volumes_and_growth_shrinks_none() {
        let mut present = Vec::new();
        for (size, nodes, count) in [(64 << 20, 3, 1), (GIB, 3, 3), (GIB, 9, 3), (2 * GIB, 5, 5), (250 << 40, 3, 63)] {
            let volumes = present.iter().map(|bytes| Volume { bytes: *bytes, ..Volume::default() }).collect();
            let sizes = plan(Layout { volumes, ..cluster(nodes, 1, 1 << 50) }, size).unwrap();
            assert_eq!((sizes.len() - 1, size_of_store(&sizes[1..])), (count, size));
            assert!(sizes.iter().zip(&present).all(|(size, former)| size >= former));
            present = sizes;
        }
    }

    #[test]
    fn a_store_takes_nine_tenths_of_all_disks_and_the_size_in_a_refusal_fits() {
        for (nodes, disks) in [(3, 1), (3, 8), (3, 24), (5, 4), (12, 12)] {
            let all_bytes = (nodes * disks) as u64 * 1000 * GIB / 3;
            let layout = cluster(nodes, disks, 1000 * GIB);
            let sizes = plan(layout.clone(), all_bytes / 10 * 9).unwrap();
            assert!(sizes.iter().all(|size| *size <= 1000 * GIB), "{sizes:?}");
            let TooLarge(possible_bytes) = plan(layout.clone(), all_bytes).unwrap_err();
            assert!(plan(layout, possible_bytes).is_ok(), "{nodes} nodes with {disks} disks");
        }
    }

    #[test]
    fn a_volume_with_one_full_disk_stays_and_another_one_is_added() {
        let mut layout = cluster(3, 2, GIB);
        layout.disks.get_mut("1").unwrap().free_bytes = 0;
        let volume = |bytes| Volume {
            bytes,
            claimed_bytes: bytes,
            disks: ["0", "1", "2"].map(String::from).into(),
            is_fixed: false,
        };
        layout.volumes = vec![volume(160 << 20), volume(88 << 20)];
        assert_eq!(plan(layout, 128 << 20), Ok(vec![160 << 20, 88 << 20, 72 << 20]));
    }

    #[test]
    fn an_index_on_disks_of_another_class_grows_only_by_the_room_on_those() {
        let mut layout = cluster(3, 2, 100 * GIB);
        let disks = ["0", "1", "2"].map(String::from);
        for id in &disks {
            let disk = layout.disks.get_mut(id).unwrap();
            disk.free_bytes = GIB;
            disk.takes_new_volumes = false;
        }
        layout.volumes = vec![Volume { bytes: GIB, claimed_bytes: GIB, disks: disks.into(), is_fixed: false }];
        assert_eq!(layout.volume_sizes(64 * GIB, 4 * GIB).unwrap()[0], 2 * GIB);
    }

    #[test]
    fn an_index_begins_small_and_doubles_up_to_a_sixteenth_of_its_store() {
        let quotas = [0, GIB / 2, GIB / 2 + 1, 15 * GIB].map(|used| desired_index_quota(256 * GIB, used) / GIB);
        assert_eq!(quotas, [1, 1, 2, 16]);
    }
}
