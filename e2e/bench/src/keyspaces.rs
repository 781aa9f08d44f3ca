//! `--keyspaces`: a keyspace with three replicas and three servers, beside three members of etcd. Both have the same disk and
//! the same client, without TLS, which spreads its connections over all three endpoints.

mod sizes;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_etcd::{Client, Method, Target, pb};
use tokio::runtime::Runtime;

use crate::etcd::Etcd;
use crate::load;
use crate::processes::{of_cluster, proportional_mib};
use crate::report::{Must, print_row, verdict};
use crate::turns::{Options, in_turn, median};
use crate::volume::start_cluster;

const NAME: &str = "bench";
const VALUE_BYTES: usize = 256;
const KEYS: usize = 100_000;
const KEYS_PER_TRANSACTION: usize = 100;
const CONNECTIONS: usize = 6;
const WATCHERS: usize = 1000;
/// During a fault, a client sends its put again after this time.
const PUT_WITHIN: Duration = Duration::from_millis(100);
const IDLE_KEYSPACES: u32 = 200;
/// Time without requests, in which both systems give back the memory that only the writes needed.
const REST: Duration = Duration::from_secs(30);
/// They are written again before each opening, so that every one has the same journal to replay.
const REPLAYED_KEYS: usize = 10_000;
/// After this time without requests, the journal of a keyspace is empty.
const CHECKPOINTED_AFTER: Duration = Duration::from_secs(12);

enum System<'a> {
    Keyspace(&'a Cluster),
    Etcd(RefCell<Etcd>),
}

struct Bench<'a> {
    options: &'a Options<'a>,
    runtime: Runtime,
    systems: [System<'a>; 2],
}

pub fn run(options: &Options<'_>) -> Result<()> {
    crate::fio::require(&["etcd"])?;
    let cluster = start_keyspace(options, &[])?;
    let bench = Bench::new(options, &cluster)?;
    println!("{:52}{:>10}{:>10}{:>7}  MUST", "WORK", "KEYSPACE", "ETCD", "RATIO");
    for system in &bench.systems {
        bench.runtime.block_on(fill(&bench.find(system)?.0, 0..KEYS))?;
    }
    bench.row("MiB of all processes, right after the puts", Must::None, async |_, _, pids| Ok(memory_mib(pids)))?;
    let at_rest = "MiB of all processes, 30 s later";
    if at_rest.contains(options.only) {
        std::thread::sleep(REST);
    }
    bench.row(at_rest, Must::AtMost(0.6), async |_, _, pids| Ok(memory_mib(pids)))?;
    for (work, clients, must) in
        [("puts/s, 1 client", 1, 0.6), ("puts/s, 64 clients", 64, 1.0), ("puts/s, 256 clients", 256, 1.0)]
    {
        let put = async |client: &Client, key: &str| client.put(key, [1; VALUE_BYTES]).await.map(drop);
        bench.row(work, Must::AtLeast(must), async |target, _, _| rate(target, clients, options.length, put).await)?;
    }
    let get = async |client: &Client, key: &str| client.get(key).await.map(drop);
    bench.row("linearizable gets/s, 64 clients", Must::AtLeast(1.0), async |target, _, _| {
        rate(target, 64, options.length, get).await
    })?;
    bench.row("ms to an event, 1,000 watchers, median", Must::AtMost(1.0), async |target, _, _| {
        event_ms(target).await
    })?;
    for (work, fault) in
        [("ms without a put after SIGKILL", libc::SIGKILL), ("ms without a put after SIGSTOP", libc::SIGSTOP)]
    {
        bench.row(work, Must::AtMost(0.6), async |target, leader, _| gap_ms(target, leader, fault).await)?;
    }
    if "opening".contains(options.only) {
        bench.opening(&cluster)?;
    }
    drop(bench);
    drop(cluster);
    sizes::run(options)?;
    if "idle".contains(options.only) {
        idle(options)?;
    }
    Ok(())
}

fn start_keyspace(options: &Options<'_>, environment: &[(&'static str, &'static str)]) -> Result<Cluster> {
    let arguments = ["--disk-size", "6GiB", "--serve", "etcd"];
    let cluster = Cluster::start_in(tempfile::tempdir_in(options.dir)?, options.holdfast, &arguments, environment)?;
    cluster.run(&["keyspace", "delete", "default"])?;
    cluster.run(&["keyspace", "create", NAME, "--size", "1Gi", "--tls", "none"])?;
    Ok(cluster)
}

impl<'a> Bench<'a> {
    fn new(options: &'a Options<'a>, cluster: &'a Cluster) -> Result<Bench<'a>> {
        let systems = [System::Keyspace(cluster), System::Etcd(RefCell::new(Etcd::start(options.dir)?))];
        Ok(Bench { options, runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?, systems })
    }

    /// Waits until all three processes serve. Returns them with the holder or leader, which has the first endpoint.
    fn find(&self, system: &System<'_>) -> Result<(Target, u32)> {
        wait_for("all three endpoints serve", || {
            let (urls, leader) = match system {
                System::Keyspace(cluster) => cluster.keyspace(NAME)?,
                System::Etcd(etcd) => self.runtime.block_on(etcd.borrow_mut().find_leader())?,
            };
            ensure!(urls.len() == 3, "only {urls:?} do");
            let target = Target::without_tls(urls);
            for endpoint in 0..3 {
                self.runtime.block_on(async { anyhow::Ok(target.client(endpoint)?.get("ready").await?) })?;
            }
            Ok((target, leader))
        })
    }

    /// Measures and prints a figure of both systems, unless it is not selected. `measure` also gets all processes.
    fn row(&self, work: &str, must: Must, measure: impl AsyncFn(&Target, u32, &[u32]) -> Result<f64>) -> Result<()> {
        if work.contains(self.options.only) {
            let [own, etcd] = self.figures(self.options.turns, measure)?;
            print_row(work, [own, etcd], &must.judge(own / etcd));
        }
        Ok(())
    }

    fn figures(&self, turns: u32, measure: impl AsyncFn(&Target, u32, &[u32]) -> Result<f64>) -> Result<[f64; 2]> {
        let run = |system: &System<'_>| {
            let (target, leader) = self.find(system)?;
            let pids = match system {
                System::Keyspace(cluster) => of_cluster(cluster).iter().map(|process| process.pid).collect(),
                System::Etcd(etcd) => etcd.borrow().pids(),
            };
            self.runtime.block_on(measure(&target, leader, &pids))
        };
        let figures = in_turn(&self.systems, turns, run, |figure| *figure)?;
        Ok([figures[0], figures[1]])
    }

    /// The time that a successor needs to open the keyspace, and the memory of the servers, with ten times the keys.
    fn opening(&self, cluster: &Cluster) -> Result<()> {
        let system = &self.systems[0];
        let open = || {
            let (target, holder) = self.find(system)?;
            self.runtime.block_on(gap_ms(&target, holder, libc::SIGKILL))?;
            opening_ms(cluster)
        };
        let turn = |_| {
            std::thread::sleep(CHECKPOINTED_AFTER);
            self.runtime.block_on(fill(&self.find(system)?.0, 0..REPLAYED_KEYS))?;
            open()
        };
        let measure = || (0..self.options.turns).map(turn).collect::<Result<Vec<_>>>();
        let small = median(measure()?, |ms| *ms);
        self.runtime.block_on(fill(&self.find(system)?.0, KEYS..10 * KEYS))?;
        let (mib, busy) = (memory_mib(&servers(cluster)), open()?);
        let large = median(measure()?, |ms| *ms);
        println!(
            "\nOpening after SIGKILL: {small:.0} ms with 100,000 keys, {large:.0} ms with 1,000,000; at most twice: {}",
            verdict(large <= 2.0 * small)
        );
        println!("Opening right after the 900,000 further puts, with whatever journal they have left: {busy:.0} ms");
        println!("Memory (PSS) of the three servers with 1,000,000 keys: {mib:.0} MiB");
        Ok(())
    }
}

/// How long the latest opening has taken, by the logs of the servers.
fn opening_ms(cluster: &Cluster) -> Result<f64> {
    let logs: String = (0..3).map(|server| cluster.log(&format!("keyspaces-{server}"))).collect();
    let latest = logs.lines().filter(|line| line.contains(" opening=")).max();
    let time =
        latest.and_then(|line| line.split(" opening=").nth(1)?.split(' ').next()).context("no log has an opening")?;
    Ok(match time.strip_suffix("ms") {
        Some(ms) => ms.parse()?,
        None => 1000.0 * time.trim_end_matches('s').parse::<f64>()?,
    })
}

fn idle(options: &Options<'_>) -> Result<()> {
    let cluster = start_cluster(options.dir, options.holdfast, 64 << 10, &["--serve", "etcd", "--sparse"])?;
    let all = || of_cluster(&cluster).iter().map(|process| process.pid).collect::<Vec<_>>();
    let before = [memory_mib(&servers(&cluster)), memory_mib(&all())];
    for number in 0..IDLE_KEYSPACES {
        cluster.run(&["keyspace", "create", &format!("idle-{number}"), "--size", "1Mi"])?;
    }
    let each = |pids: &[u32], before: f64| (memory_mib(pids) - before) / f64::from(IDLE_KEYSPACES);
    let (in_servers, in_all) = (each(&servers(&cluster), before[0]), each(&all(), before[1]));
    print!(
        "Memory (PSS) for each of {IDLE_KEYSPACES} idle keyspaces: {in_servers:.2} MiB in the servers; at most 1: {}",
        verdict(in_servers <= 1.0)
    );
    println!("; {in_all:.2} MiB with the three replicas of its volume");
    Ok(())
}

fn servers(cluster: &Cluster) -> Vec<u32> {
    cluster.processes("serve").iter().map(|process| process.pid).collect()
}

fn memory_mib(pids: &[u32]) -> f64 {
    pids.iter().copied().filter_map(proportional_mib).sum()
}

/// Consecutive numbers are far apart in the order of the keys.
fn key(number: usize) -> String {
    format!("key/{:08x}", (number as u32).wrapping_mul(0x9e37_79b1))
}

async fn fill(target: &Target, numbers: std::ops::Range<usize>) -> Result<()> {
    fill_with(target, numbers, key, VALUE_BYTES).await
}

async fn fill_with(
    target: &Target,
    numbers: std::ops::Range<usize>,
    key: impl Fn(usize) -> String,
    value_bytes: usize,
) -> Result<()> {
    let client = target.client(0)?;
    let batches = RefCell::new(numbers.step_by(KEYS_PER_TRANSACTION));
    let put = |number| {
        let put = pb::PutRequest { key: key(number).into(), value: vec![0; value_bytes].into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let next = || batches.borrow_mut().next();
    let writer = async |_| {
        while let Some(first) = next() {
            let success = (first..first + KEYS_PER_TRANSACTION).map(put).collect();
            client.call::<pb::TxnResponse>(Method::Txn, pb::TxnRequest { success, ..Default::default() }).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..4).map(writer)).await.map(drop)
}

/// Each client has one call under way. A single client uses the holder or the leader.
async fn rate<E: Into<anyhow::Error>>(
    target: &Target,
    clients: usize,
    length: Duration,
    call: impl AsyncFn(&Client, &str) -> Result<(), E>,
) -> Result<f64> {
    let connections = (0..CONNECTIONS).map(|number| target.client(number)).collect::<Result<Vec<_>>>()?;
    let request = async |client: usize, serial| {
        call(&connections[client % CONNECTIONS], &key(serial % KEYS)).await.map_err(Into::into)
    };
    load::rate(clients, length, request).await
}

/// The median time from the start of a put to the arrival of its event at a watcher.
async fn event_ms(target: &Target) -> Result<f64> {
    const STREAMS: usize = 10;
    let (writer, mut streams, mut delays) = (target.client(0)?, Vec::new(), Vec::new());
    for number in 0..STREAMS {
        streams.push(target.client(number)?.watch("watched", 0, WATCHERS / STREAMS).await?);
    }
    // The first responses confirm the watchers.
    for turn in 0..=100 {
        let started = Instant::now();
        let receiving = try_join_all(streams.iter_mut().map(async |stream| {
            let mut delays = Vec::new();
            while delays.len() < WATCHERS / STREAMS {
                stream.message().await?.context("a watch has ended")?;
                delays.push(started.elapsed().as_secs_f64() * 1000.0);
            }
            anyhow::Ok(delays)
        }));
        if turn == 0 {
            receiving.await?;
        } else {
            let put = async { Ok(writer.put("watched", [1; VALUE_BYTES]).await?) };
            delays.extend(tokio::try_join!(put, receiving)?.1.into_iter().flatten());
        }
    }
    Ok(median(delays, |delay| *delay))
}

/// The time from the fault to the next acknowledged put through another endpoint.
async fn gap_ms(target: &Target, leader: u32, fault: libc::c_int) -> Result<f64> {
    let client = target.client(1)?;
    load::pause_ms(leader, fault, 1, PUT_WITHIN, async |_| Ok(client.put("gap", "value").await.map(drop)?)).await
}
