//! What a request costs the agent and three storage nodes together, in counts that do not depend on the host's speed.

use std::time::{Duration, Instant};

use holdfast_testkit_cluster::Counter;

use crate::harness::{Cluster, temporary_directory};
use crate::nbd::{self, READ, Receiver, Sender, WRITE};

const VOLUME_BYTES: u64 = 64 << 20;
/// Checkpoints and reports add to the counts of some rounds, so the least of several rounds counts.
const ROUNDS: u32 = 8;
/// Several heartbeats long.
const IDLE_ROUND: Duration = Duration::from_millis(300);

struct Load {
    command: u16,
    bytes: u32,
    depth: u64,
    /// Of one round.
    requests: u64,
    allocations_max: f64,
    copies_max: f64,
}

const LOADS: [Load; 4] = [
    // It comes first, because it fills the volume.
    Load { command: WRITE, bytes: 1 << 20, depth: 8, requests: 16, allocations_max: 600.0, copies_max: 11.5 },
    Load { command: WRITE, bytes: 4096, depth: 1, requests: 200, allocations_max: 40.0, copies_max: 18.0 },
    Load { command: WRITE, bytes: 4096, depth: 32, requests: 1600, allocations_max: 10.0, copies_max: 19.0 },
    Load { command: READ, bytes: 4096, depth: 1, requests: 400, allocations_max: 8.0, copies_max: 2.5 },
];

/// Sends the requests of one round, `depth` of them at once.
fn run_round((sender, receiver): &mut (Sender, Receiver), load: &Load, next: &mut u64) {
    let data = if load.command == WRITE { vec![7; load.bytes as usize] } else { Vec::new() };
    for _ in 0..load.requests / load.depth {
        for _ in 0..load.depth {
            // An odd step reaches every block, and no two neighbours in a row.
            let offset = *next * 7919 * u64::from(load.bytes) % VOLUME_BYTES;
            sender.send(load.command, 0, *next, offset, load.bytes, &data).expect("the agent reads");
            *next += 1;
        }
        for _ in 0..load.depth {
            assert_eq!(receiver.reply().expect("a reply").error, 0);
            if load.command == READ {
                assert!(receiver.data(load.bytes).expect("the data").iter().all(|byte| *byte == 7));
            }
        }
    }
}

/// Heartbeats allocate at this rate at least. They add the more to a round, the slower the host is.
fn idle_allocations_per_second(counter: &Counter) -> f64 {
    let rate = |_| {
        let began = Instant::now();
        let before = counter.read().expect("the counts");
        std::thread::sleep(IDLE_ROUND);
        let (allocations, _) = counter.read().expect("the counts").each_since(before, 1, 1);
        allocations / began.elapsed().as_secs_f64()
    };
    (0..ROUNDS).map(rate).fold(f64::MAX, f64::min)
}

#[test]
fn a_request_stays_within_its_allocations_and_copies() {
    let counter = Counter::new().expect("the library compiles");
    let cluster = Cluster::start_in(temporary_directory(), &[], &counter.environment());
    cluster.must(&["volume", "create", "v", "--size", &VOLUME_BYTES.to_string()]);
    let mut connection = nbd::connect(&cluster.attach("v", "default", &[])).expect("the agent listens");
    let idle_rate = idle_allocations_per_second(&counter);
    let mut next = 0;
    let mut exceeded = Vec::new();
    for load in &LOADS {
        let mut allocations = f64::MAX;
        let mut copies = f64::MAX;
        for _ in 0..ROUNDS {
            let before = counter.read().expect("the counts");
            let began = Instant::now();
            run_round(&mut connection, load, &mut next);
            let idle_allocations = idle_rate * began.elapsed().as_secs_f64() / load.requests as f64;
            let (all_allocations, all_copies) =
                counter.read().expect("the counts").each_since(before, load.requests, load.bytes.into());
            assert!(all_allocations > 0.0 && all_copies > 0.0, "nothing is counted");
            allocations = allocations.min(all_allocations - idle_allocations);
            copies = copies.min(all_copies);
        }
        let Load { command, bytes, depth, .. } = load;
        let line = format!(
            "command {command}, {bytes} bytes, depth {depth}: {allocations:.1} allocations, {copies:.1} copies"
        );
        println!("{line}");
        exceeded.extend((allocations > load.allocations_max || copies > load.copies_max).then_some(line));
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}
