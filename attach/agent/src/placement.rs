//! [`Placement`]: which worker serves a volume. A volume stays with its worker until it is detached.

use std::collections::BTreeMap;

use holdfast_types::id::VolumeId;

/// The number of the worker of each volume.
#[derive(Default)]
pub(crate) struct Placement(BTreeMap<VolumeId, usize>);

impl Placement {
    pub fn volume_count(&self) -> usize {
        self.0.len()
    }

    pub fn worker_of(&self, volume: VolumeId) -> Option<usize> {
        self.0.get(&volume).copied()
    }

    /// The worker that has the volume, or else the first one with the fewest volumes. So a worker is needed only once
    /// all before it have a volume.
    pub fn choose(&self, volume: VolumeId, worker_count: usize) -> usize {
        let volumes_of = |worker: &usize| self.0.values().filter(|owner| *owner == worker).count();
        self.worker_of(volume).or_else(|| (0..worker_count).min_by_key(volumes_of)).expect("there is a worker")
    }

    pub fn insert(&mut self, volume: VolumeId, worker: usize) {
        let former_worker = self.0.insert(volume, worker);
        assert_eq!(former_worker, None, "volume {volume} must have one worker");
    }

    pub fn remove(&mut self, volume: VolumeId) {
        self.0.remove(&volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_volume_goes_to_the_worker_with_the_fewest_and_stays_there() {
        let volume = |number| VolumeId::from_bytes([number; 16]).unwrap();
        let mut placement = Placement::default();
        for (number, worker) in (1..).zip([0, 1, 2, 0, 1]) {
            assert_eq!(placement.choose(volume(number), 3), worker);
            placement.insert(volume(number), worker);
        }
        placement.remove(volume(2));
        assert_eq!([4, 9].map(|number| placement.choose(volume(number), 3)), [0, 1]);
    }
}
