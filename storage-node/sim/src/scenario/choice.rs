//! What a seed chooses: the cluster, its network, the load, the volumes and the faults.
//!
//! The order of the choices is part of a seed's run: a new choice gets a generator of its own, so that the others stay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_storage_node_router::SOCKET_BYTES;
use holdfast_storage_node_shard::{ScrubOptions, ShardOptions};
use holdfast_storage_node_store::device::Device;
use holdfast_storage_node_store::store::Store;
use holdfast_storage_node_store::superblock::FormatOptions;
use holdfast_types::id::{ClusterId, DiskId, NodeId};
use holdfast_types::time::Timestamp;

use crate::clock::Clock;
use crate::connections::{Connections, End};
use crate::disk::{DiskOptions, SimDisk};
use crate::faults::{FaultKind, Plan};
use crate::host::Host;
use crate::latency::Latency;
use crate::network::Link;
use crate::scenario::variety::Variety;
use crate::scenario::{Options, Scenario, TAIL_WAIT_MAX, VolumeChoice};
use crate::workload::Mix;
use crate::world::growth::Growth;
use crate::world::{Failure, Pace, World};
use holdfast_testkit_random::{MILLION, Prng};

/// One pass every few seconds, so that a run has many.
const SCRUB: ScrubOptions = ScrubOptions {
    first_after: Duration::from_millis(500),
    interval: Duration::from_secs(2),
    idle_bytes_per_second: 256 << 20,
    busy_bytes_per_second: 64 << 20,
};
/// How often the fault of [`Options::also`] is added: a seed has some ten to thirty others to choose from.
const ALSO_SHARE: usize = 8;

/// The boot epoch of a disk that was formatted while the clock was years ahead.
const BOOT_EPOCH_AHEAD: u64 = 1 << 40;

/// What the hosts of a run have in common.
#[derive(Clone, Copy)]
struct Hardware {
    cluster: ClusterId,
    drift_ppm: u32,
    boot_epoch: u64,
    balances: bool,
}

pub(super) fn identifier<T>(prng: &mut Prng, from: impl FnOnce([u8; 16]) -> Option<T>) -> T {
    let mut bytes = [0; 16];
    prng.fill(&mut bytes);
    from(bytes).expect("sixteen random bytes are not all zeroes")
}

impl Scenario {
    pub(super) fn new(seed: u64, options: Options) -> Result<Scenario, Failure> {
        let root = Prng::new(seed);
        let mut prng = root.split("scenario", 0);
        let nodes = *prng.pick(&[3u8, 3, 4, 5]);
        let cluster = identifier(&mut prng, ClusterId::from_bytes);
        let drift_ppm = *prng.pick(&[500u32, 500, 5_000]);
        let variety = if options.is_uniform { Variety::default() } else { Variety::choose(&root) };
        let boot_epoch = if variety.has_clock_ahead { BOOT_EPOCH_AHEAD } else { 0 };
        // By the last digit, so that the seeds which tests name for other reasons do not grow.
        let grows = options.also.is_none() && !options.is_uniform && seed % 10 >= 6;
        let growth = if grows { Growth::choose(root.split("growth", 0), nodes.into()) } else { Growth::default() };
        let hardware = Hardware { cluster, drift_ppm, boot_epoch, balances: grows };
        let mut hosts = Vec::new();
        for number in 0..nodes + growth.late_nodes as u8 {
            let node = identifier(&mut prng, NodeId::from_bytes);
            hosts.push(choose_host(&root, &mut prng, hardware, (number, 0), node)?);
        }
        let mut further = root.split("further disks", 0);
        for number in 0..nodes {
            let disks = options.disks.unwrap_or(if usize::from(number) < variety.nodes_with_two_disks { 2 } else { 1 });
            for disk in 1..disks {
                hosts.push(choose_host(
                    &root,
                    &mut further,
                    hardware,
                    (number, disk),
                    hosts[usize::from(number)].node,
                )?);
            }
        }
        let link = choose_link(&mut prng);
        let buffer_bytes = *prng.pick(&[64usize << 10, 512 << 10, SOCKET_BYTES]);
        let connections = Connections::new(root.split("network", 0), link, buffer_bytes);
        let pace = choose_pace(&mut prng);
        let mut kinds = choose_faults(&root, &mut prng, &mut hosts, options.also);
        variety.adapt(&mut kinds, &mut hosts);
        let pause_max = *prng.pick(&[Duration::from_millis(300), Duration::from_secs(1), Duration::from_secs(2)]);
        let lasts_max = *prng.pick(&[Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)]);
        let mut plan = Plan {
            kinds,
            pause_min: Duration::from_millis(10),
            pause_max,
            lasts_min: Duration::from_millis(5),
            lasts_max,
            link,
            drift_ppm: drift_ppm as i32,
            size_bytes_max: 8 << 20,
            fragile: prng.below(hosts.len() as u64) as usize,
            doomed: None,
            replicas_min: variety.replicas_min(),
            replicas_max: 3,
            lowered_to_one: BTreeSet::new(),
            occurred: BTreeMap::new(),
            moves_until: Timestamp::ZERO,
        };
        let mut volumes: Vec<_> = (0..prng.between(1, 2)).map(|_| choose_volume(&mut prng, nodes)).collect();
        variety.vary_replicas(&root, nodes, &mut volumes);
        plan.replicas_max = volumes.iter().map(|volume| volume.replicas).fold(plan.replicas_max, u8::max);
        hosts[plan.fragile].records_inputs = plan.kinds.contains(&FaultKind::MemoryRestored);
        let salt = prng.next_u64();
        let mut world = World::new(root.split("world", 0), connections, hosts, pace, plan, options.verbose);
        world.growth = growth;
        let started = world.now;
        Ok(Scenario { world, cluster, volumes, salt, lagging: BTreeSet::new(), started })
    }
}

/// A host with a formatted disk, on which no process runs yet.
fn choose_host(
    root: &Prng,
    prng: &mut Prng,
    Hardware { cluster, drift_ppm, boot_epoch, balances }: Hardware,
    (number, disk_number): (u8, u8),
    node: NodeId,
) -> Result<Host, Failure> {
    let serial = u64::from(u16::from_le_bytes([number, disk_number]));
    let disk_id = identifier(prng, DiskId::from_bytes);
    // Space for what a log full of small writes may need after a restart, before any of it is known to be committed: a
    // follower without this space accepts nothing more, and a bare quorum needs each of its followers.
    let megabytes = *prng.pick(&[512u64, 640]);
    let disk = SimDisk::new(root.split("disk", serial), DiskOptions::solid_state(megabytes << 20));
    let format = FormatOptions {
        wal_segment_bytes: 5 << 20,
        wal_segments: *prng.pick(&[4, 8, 12]),
        groups_max: 64,
        boot_epoch,
        ..FormatOptions::new(cluster, node.of_disk(disk_number), disk_id)
    };
    let wrong = |error: &dyn std::error::Error| Failure::Incorrect(format!("failed to format a disk: {error}"));
    // A used disk has to be erased first, as the error for a foreign disk says.
    disk.write_at(0, &vec![0; 1 << 20]).map_err(|error| wrong(&error))?;
    Store::format(&disk, &format).map_err(|error| wrong(&error))?;
    let shown = Timestamp(prng.below(1_000_000_000_000));
    let clock = Clock::new(Timestamp(0), shown, 0);
    let mut shard =
        ShardOptions { drift_ppm, balances, scrub: SCRUB, tail_wait_max: TAIL_WAIT_MAX, ..ShardOptions::new(0) };
    // A simulated host has far fewer groups than one step of the product handles.
    if root.split("groups per step", 0).percent(20) {
        shard.groups_per_step = 1;
    }
    let own = root.split("machine", serial);
    Ok(Host::new(End::Node(number), disk_number, disk, format, clock, shard, own))
}

fn choose_link(prng: &mut Prng) -> Link {
    let latency = *prng.pick(&[
        Latency::uniform(Duration::from_micros(30), Duration::from_micros(150)),
        Latency::uniform(Duration::from_micros(50), Duration::from_millis(2))
            .with_tail(2_000, Duration::from_millis(40)),
    ]);
    Link { bytes_per_second: Some(1 << 30), ..Link::good(latency) }
}

fn choose_pace(prng: &mut Prng) -> Pace {
    let mix = Mix {
        write_ppm: prng.between(200_000, 700_000) as u32,
        zero_ppm: prng.between(10_000, 100_000) as u32,
        flush_ppm: 30_000,
        sector_ppm: prng.between(20_000, 250_000) as u32,
        large_ppm: prng.between(0, 60_000) as u32,
    };
    Pace {
        mix,
        depth: *prng.pick(&[2usize, 8, 32]),
        pause_max: *prng.pick(&[Duration::from_millis(10), Duration::from_millis(30)]),
    }
}

fn choose_volume(prng: &mut Prng, nodes: u8) -> VolumeChoice {
    let replicas = if nodes == 5 { *prng.pick(&[3u8, 5]) } else { 3 };
    let size_bytes = prng.between((1 << 20) / 4096, (4 << 20) / 4096) * 4096;
    VolumeChoice { size_bytes, replicas }
}

/// The kinds of fault that may occur, each as often as its share; some of them need hosts that are prepared for them.
fn choose_faults(root: &Prng, prng: &mut Prng, hosts: &mut [Host], also: Option<FaultKind>) -> Vec<FaultKind> {
    let mut kinds: Vec<FaultKind> = FaultKind::CHOSEN.to_vec();
    prng.shuffle(&mut kinds);
    kinds.truncate(prng.between(4, FaultKind::CHOSEN.len() as u64) as usize);
    if !kinds.iter().any(|kind| kind.breaks()) {
        kinds.push(FaultKind::Kill);
    }
    if hosts.len() > 3 {
        // If there are nodes to move to, moves have to occur: a move takes seconds, and most attempts are in vain.
        kinds.extend([FaultKind::MembershipChange; 2]);
    }
    if root.split("snapshots", 0).chance(MILLION / 2) {
        kinds.extend([FaultKind::Snapshot; 3]);
        // Pages of a snapshot's map are not repaired.
        hosts.iter_mut().for_each(|host| host.rots_pages = false);
    }
    let mut others = root.split("others", 0);
    for kind in
        [FaultKind::DiskFull, FaultKind::ClockJump, FaultKind::Reorder, FaultKind::Duplicate, FaultKind::RottenLogInUse]
    {
        if others.chance(MILLION / 4) {
            kinds.extend([kind; 2]);
        }
    }
    let mut structural = root.split("structures", 0);
    for kind in FaultKind::STRUCTURAL {
        if structural.chance(MILLION / 4) {
            kinds.extend([kind; 2]);
        }
    }
    // With this generator, the seeds that tests name for other reasons have no shared volume.
    if root.split("sharing", 5).percent(20) {
        kinds.extend([FaultKind::Sharing; 6]);
    }
    // Nor do they have this fault.
    if root.split("last batch", 44).percent(20) {
        kinds.extend([FaultKind::RottenLastBatch; 4]);
    }
    kinds.extend(also.into_iter().flat_map(|kind| [kind; ALSO_SHARE]));
    if others.chance(MILLION / 4) {
        let number = others.below(hosts.len() as u64) as usize;
        hosts[number].older_boots = others.between(1, 2) as u32;
    }
    kinds
}
