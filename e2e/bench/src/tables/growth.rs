//! Stores that get further parts, and one that gets ten times the items. Each has a new cluster.

use std::cell::RefCell;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_testkit_random::Prng;
use tokio::runtime::Runtime;

use super::store::{Part, Store, are_similar};
use super::{CLIENTS, Items as _, SERVERS, Work, print_judged_row, start_servers};
use crate::load;
use crate::processes::{peak_mib, seconds, wait_until_quiet};
use crate::report::Must;
use crate::turns::{Options, in_turn, median};

/// Each sample starts a process, during the move and afterwards alike.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const MOVED_WITHIN: Duration = Duration::from_secs(600);
const GROWN_PARTS: usize = 8;
/// The cache of its indexes, and the memory for requests.
const SERVER_MIB_MAX: f64 = 512.0 + 256.0;

/// The sum of some intervals between samples.
#[derive(Default)]
struct Tally {
    puts: usize,
    time: Duration,
}

/// Puts per second while a third of the items moves from two parts to a new one, and afterwards.
pub fn puts_during_move(options: &Options<'_>, runtime: &Runtime, items: usize) -> Result<[f64; 2]> {
    let turn = |_| {
        let cluster = start_servers(options, "tables")?;
        let store = Store::create(&cluster, SERVERS - 1)?;
        let table = store.create_table(runtime, items)?;
        let puts = AtomicUsize::new(0);
        let put = async |client, serial| {
            table.put(client, serial % items).await?;
            puts.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        thread::scope(|scope| {
            let sampler = scope.spawn(|| sample_move(&store, &puts, options.length));
            // The move may begin before this command ends.
            let command = scope.spawn(|| store.grow_to(SERVERS));
            runtime.block_on(load::repeat_while(CLIENTS, |_| !sampler.is_finished(), put))?;
            command.join().expect("a command does not panic")?;
            sampler.join().expect("the sampler does not panic")
        })
    };
    let turns = (0..options.turns).map(turn).collect::<Result<_>>()?;
    Ok(median(turns, |[during, afterwards]| during / afterwards))
}

/// Only intervals in which bytes have moved count as the move, so that the pauses of the planner do not improve its rate.
fn sample_move(store: &Store<'_>, puts: &AtomicUsize, length: Duration) -> Result<[f64; 2]> {
    let moved_bytes = |parts: &[Part]| parts.iter().map(|part| part.moved_bytes).sum::<u64>();
    let mut during = Tally::default();
    let mut afterwards = Tally::default();
    let mut parts = store.parts()?;
    let started = Instant::now();
    while afterwards.time < length {
        ensure!(started.elapsed() < MOVED_WITHIN, "the move has not ended within {MOVED_WITHIN:?}: {parts:?}");
        let interval_began = Instant::now();
        let former_bytes = moved_bytes(&parts);
        puts.store(0, Ordering::Relaxed);
        thread::sleep(SAMPLE_INTERVAL);
        parts = store.parts()?;
        let tally = if moved_bytes(&parts) > former_bytes {
            afterwards = Tally::default();
            &mut during
        } else if parts.len() == SERVERS && are_similar(&parts) {
            &mut afterwards
        } else {
            continue;
        };
        tally.puts += puts.load(Ordering::Relaxed);
        tally.time += interval_began.elapsed();
    }
    ensure!(!during.time.is_zero(), "the move was too short to measure; raise --items");
    eprintln!("{} KiB have moved in {:.1?}", moved_bytes(&parts) >> 10, during.time);
    Ok([during, afterwards].map(|tally| tally.puts as f64 / tally.time.as_secs_f64()))
}

/// The processor seconds of the busiest server and their mean, for puts and gets in a store that has grown from one part to eight.
pub fn work_of_servers(options: &Options<'_>, runtime: &Runtime, items: usize) -> Result<[f64; 2]> {
    let cluster = start_servers(options, "tables")?;
    let store = Store::create(&cluster, 1)?;
    let table = store.create_table(runtime, items)?;
    store.grow_to(GROWN_PARTS)?;
    store.wait_for_parts("eight parts have similar sizes", |parts| parts.len() == GROWN_PARTS && are_similar(parts))?;
    wait_until_quiet()?;
    let servers = cluster.processes("serve");
    let seconds_of_servers = || {
        let each = servers.iter().map(|server| seconds(Path::new(&format!("/proc/{}", server.pid))));
        each.collect::<Option<Vec<f64>>>().context("a server has ended")
    };
    let before = seconds_of_servers()?;
    for work in [Work::Put, Work::Get] {
        let request = async |client, serial| table.request(work, client, serial % items).await;
        runtime.block_on(load::rate(CLIENTS, options.length, request))?;
    }
    let used: Vec<f64> = seconds_of_servers()?.iter().zip(before).map(|(after, before)| after - before).collect();
    Ok([used.iter().copied().fold(0.0, f64::max), used.iter().sum::<f64>() / used.len() as f64])
}

/// The mean time of a request for a random item, with one client and with all.
pub fn compare_sizes(options: &Options<'_>, runtime: &Runtime, few_items: usize) -> Result<()> {
    const JOBS: [(&str, Work, usize); 4] =
        [("get", Work::Get, 1), ("put", Work::Put, 1), ("get", Work::Get, CLIENTS), ("put", Work::Put, CLIENTS)];
    let many_items = 10 * few_items;
    let cluster = start_servers(options, "tables")?;
    let table = Store::create(&cluster, SERVERS)?.create_table(runtime, few_items)?;
    let random = RefCell::new(Prng::new(1));
    let measure = |items| {
        let some_item = || random.borrow_mut().index(items);
        let run = |&(_, work, clients): &(&str, Work, usize)| {
            let request = async |client, _| table.request(work, client, some_item()).await;
            Ok(1000.0 * clients as f64 / runtime.block_on(load::rate(clients, options.length, request))?)
        };
        wait_until_quiet()?;
        in_turn(&JOBS, options.turns, run, |ms| -ms)
    };
    let with_few = measure(few_items)?;
    runtime.block_on(table.fill(few_items..many_items))?;
    let with_many = measure(many_items)?;
    for (job, (request, _, clients)) in JOBS.iter().enumerate() {
        let name = format!("ms of a {request}, {clients} at once, {many_items} items to {few_items}");
        print_judged_row(&name, [with_many[job], with_few[job]], Must::AtMost(2.0));
    }
    let peaks = cluster.processes("serve").iter().map(|server| peak_mib(server.pid)).collect::<Result<Vec<_>>>()?;
    let judgement = Must::AtMost(SERVER_MIB_MAX).judge(peaks.iter().copied().fold(0.0, f64::max));
    println!("Peak memory of each server with {many_items} items: {peaks:.0?} MiB; {judgement}");
    Ok(())
}
