//! [`Variety`]: how the cluster of a seed differs from nodes with one disk and volumes with three or five replicas.

use holdfast_testkit_random::Prng;

use crate::faults::FaultKind;
use crate::host::Host;
use crate::scenario::VolumeChoice;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Variety {
    /// The first nodes have a second disk.
    pub nodes_with_two_disks: usize,
    /// The first disks were formatted while the clocks were ahead.
    pub has_clock_ahead: bool,
    has_few_replicas: bool,
    has_even_replicas: bool,
}

impl Variety {
    pub fn choose(root: &Prng) -> Variety {
        let mut prng = root.split("variety", 0);
        Variety {
            nodes_with_two_disks: if prng.percent(25) { prng.between(1, 3) as usize } else { 0 },
            has_clock_ahead: prng.percent(30),
            has_few_replicas: prng.percent(25),
            has_even_replicas: prng.percent(30),
        }
    }

    pub fn replicas_min(self) -> u8 {
        if self.has_few_replicas { 1 } else { 3 }
    }

    /// Leaves out what no such cluster survives or supports.
    pub fn adapt(self, kinds: &mut Vec<FaultKind>, hosts: &mut [Host]) {
        if self.has_few_replicas {
            kinds.retain(|kind| !kind.destroys());
            kinds.extend([FaultKind::Kill, FaultKind::SetBack, FaultKind::ReplicaCount, FaultKind::ReplicaCount]);
        }
        // The oldest version knows neither further disks nor the lives of disks.
        if self.nodes_with_two_disks > 0 || self.has_clock_ahead {
            hosts.iter_mut().for_each(|host| host.older_boots = 0);
        }
    }

    pub fn vary_replicas(self, root: &Prng, nodes: u8, volumes: &mut [VolumeChoice]) {
        let mut prng = root.split("replicas", 0);
        for volume in volumes {
            if self.has_few_replicas {
                volume.replicas = *prng.pick(&[1, 2, 2]);
            } else if self.has_even_replicas && nodes >= 4 {
                volume.replicas = 4;
            }
        }
    }
}
