//! In a large cluster, a node shares volumes with few others.

use std::collections::BTreeSet;

use holdfast_storage_node_metadata::catalogue::InitialMember;
use holdfast_storage_node_metadata::command::{CreateVolume, RegisterDisk, RegisterNode};
use holdfast_storage_node_metadata::spec::{Labels, Name, Spread, VolumeSpec};
use holdfast_storage_node_metadata::{Catalogue, Command, Outcome, planner};
use holdfast_testkit_random::Prng;
use holdfast_types::id::ClusterId;

use crate::ids::{disk, id, node, replica, volume};

const GIB: u64 = 1 << 30;
const DISK_BYTES: u64 = 2000 * GIB;
const VOLUMES_PER_NODE: u64 = 20;

fn registration(number: u64) -> RegisterNode {
    RegisterNode {
        node: node(number),
        name: Name::new(&format!("n{number}")).unwrap(),
        peer_address: format!("n{number}:7000"),
        api_address: format!("n{number}:7001"),
        zone: None,
    }
}

/// Each volume prefers a random node, as that of a pod does.
fn filled_catalogue(nodes: u64) -> Catalogue {
    let RegisterNode { node: first, name, peer_address, api_address, zone } = registration(0);
    let initial_member =
        InitialMember { node: first, replica: replica(u64::MAX), name, peer_address, api_address, zone };
    let mut catalogue = Catalogue::bootstrap(ClusterId::from_bytes(id(9, 1)).unwrap(), &[initial_member]).unwrap();
    let mut indices = 1..;
    let mut apply = |catalogue: &mut Catalogue, command: Command| {
        let outcome = catalogue.apply(indices.next().unwrap(), &command.encode()).unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    };
    for number in 0..nodes {
        apply(&mut catalogue, Command::RegisterNode(registration(number)));
        let disk =
            RegisterDisk { disk: disk(number), node: node(number), capacity_bytes: DISK_BYTES, only: true, number: 0 };
        apply(&mut catalogue, Command::RegisterDisk(disk));
    }
    let mut random = Prng::new(1);
    for number in 0..nodes * VOLUMES_PER_NODE {
        let spec = VolumeSpec {
            size_bytes: random.between(1, 40) * GIB,
            logical_block_bytes: 4096,
            replicas: 3,
            spread: Spread::Node,
        };
        let ids = [0, 1, 2].map(|place| replica(number * 3 + place));
        let creation = CreateVolume {
            members: planner::plan_volume(&catalogue, &spec, &[format!("n{}", random.below(nodes))], &ids).unwrap(),
            volume: volume(number),
            name: Name::new(&format!("v{number}")).unwrap(),
            spec,
            policy: Default::default(),
            borrows_space: false,
            key: None,
            labels: Labels::new(),
            origin: None,
            planned_at: catalogue.revision(),
        };
        apply(&mut catalogue, Command::CreateVolume(creation));
    }
    catalogue
}

#[test]
fn a_node_among_100_has_hardly_more_partners_than_among_20_and_the_disks_fill_evenly() {
    let [among_20, among_100] = [20, 100].map(|nodes| {
        let catalogue = filled_catalogue(nodes);
        let mut pairs = BTreeSet::new();
        for volume in catalogue.volumes().values() {
            let homes = || volume.members.iter().map(|entry| entry.member.node);
            pairs.extend(
                homes().flat_map(|one| homes().filter(move |other| *other != one).map(move |other| (one, other))),
            );
        }
        let partners = pairs.len() as f64 / nodes as f64;
        let percents: BTreeSet<u64> =
            catalogue.placed().values().map(|placed| 100 * placed.bytes / DISK_BYTES).collect();
        println!("{nodes} nodes: {partners} partners, disks filled to {percents:?} %");
        assert!(percents.last().unwrap() - percents.first().unwrap() <= 10);
        partners
    });
    assert!(among_100 <= 1.5 * among_20);
}
