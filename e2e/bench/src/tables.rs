//! `--tables`: a table store with three parts, replicas and servers, beside three keyspaces through their JSON gateway,
//! dynalite and Kvrocks. All have the same disk, and no TLS. Each client keeps to one endpoint, whichever server has its key.

mod growth;
mod keyspaces;
mod peers;
mod store;
mod table;

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_testkit_cluster::Cluster;
use holdfast_testkit_random::Prng;
use tokio::runtime::Runtime;

use self::keyspaces::Keyspaces;
use self::peers::{Dynalite, Kvrocks};
use self::store::Store;
use self::table::Table;
use crate::load;
use crate::report::{Must, print_row};
use crate::turns::{Options, in_turn};
use crate::volume::start_cluster;

const SERVERS: usize = 3;
const CLIENTS: usize = 64;
const VALUE_BYTES: usize = 256;
/// They fit into the caches of all systems.
const KEYS: usize = 2000;
/// So many keys are in all three parts, but for one case in 5,000.
const KEYS_OF_PAUSE: usize = 24;
const ATTEMPTS_MAX: usize = 3;
const PAUSE_BEFORE_REPETITION: Duration = Duration::from_millis(25);
const DISK_MIB: u64 = 128 << 10;
/// Before each run, the former system has this fraction of its length for the work that follows its answers.
const REST_DIVISOR: u32 = 4;

const COMPARISONS: [Row; 9] = [
    Row {
        name: "puts/s, 1 client, to three keyspaces",
        must: Must::None,
        measure: |bench| bench.compare(Work::Put, 1, &bench.keyspaces()?),
    },
    Row {
        name: "puts/s, to three keyspaces",
        must: Must::AtLeast(0.7),
        measure: |bench| bench.compare(Work::Put, CLIENTS, &bench.keyspaces()?),
    },
    Row {
        name: "gets/s, to three keyspaces",
        must: Must::AtLeast(0.7),
        measure: |bench| bench.compare(Work::Get, CLIENTS, &bench.keyspaces()?),
    },
    Row {
        name: "puts/s, to dynalite",
        must: Must::AtLeast(0.85),
        measure: |bench| bench.compare(Work::Put, CLIENTS, &Dynalite::start(bench.options.dir, bench.runtime)?.table),
    },
    Row {
        name: "gets/s, to dynalite",
        must: Must::AtLeast(1.2),
        measure: |bench| bench.compare(Work::Get, CLIENTS, &Dynalite::start(bench.options.dir, bench.runtime)?.table),
    },
    Row {
        name: "puts/s, to Kvrocks",
        must: Must::AtLeast(0.45),
        measure: |bench| bench.compare(Work::Put, CLIENTS, &Kvrocks::start(bench.options.dir, bench.runtime)?),
    },
    Row { name: "puts/s with a global index, to without", must: Must::AtLeast(0.45), measure: |bench| bench.index() },
    Row { name: "transactions/s of two, to puts", must: Must::AtLeast(0.15), measure: |bench| bench.transactions() },
    // It comes last, because one server has several parts afterwards.
    Row { name: "ms of pause after SIGKILL, to keyspaces", must: Must::AtMost(2.0), measure: |bench| bench.pause() },
];
const MOVE_ROW: &str = "puts/s during a move, to afterwards";
const WORK_ROW: &str = "processor seconds of the busiest server, to the mean";
const GROWTH_ROWS: &str = "million";

struct Bench<'a> {
    options: &'a Options<'a>,
    runtime: &'a Runtime,
    cluster: &'a Cluster,
    store: Store<'a>,
    table: Table,
}

struct Row {
    name: &'static str,
    must: Must,
    /// Returns the figure of the store, and the one that it is compared with.
    measure: fn(&Bench<'_>) -> Result<[f64; 2]>,
}

#[derive(Clone, Copy)]
enum Work {
    Put,
    Get,
}

/// What all systems can do. Clients and items have numbers.
trait Items {
    async fn put(&self, client: usize, item: usize) -> Result<()>;

    /// It is a consistent read, and fails if the item is missing.
    async fn get(&self, client: usize, item: usize) -> Result<()>;

    async fn request(&self, work: Work, client: usize, item: usize) -> Result<()> {
        match work {
            Work::Put => self.put(client, item).await,
            Work::Get => self.get(client, item).await,
        }
    }
}

impl Bench<'_> {
    fn keyspaces(&self) -> Result<Keyspaces> {
        Keyspaces::connect(self.cluster, self.runtime)
    }

    fn compare(&self, work: Work, clients: usize, peer: &impl Items) -> Result<[f64; 2]> {
        let put = async |client, item| peer.put(client, item).await;
        self.runtime.block_on(load::repeat_while(CLIENTS, |item| item < KEYS, put))?;
        self.in_turn([&|| self.rate(work, clients, &self.table), &|| self.rate(work, clients, peer)])
    }

    /// An index follows its table, so the time counts until it has caught up.
    fn index(&self) -> Result<[f64; 2]> {
        let (client, _) = self.store.connect(self.runtime)?;
        let indexed_table = self.runtime.block_on(Table::create_with_index(&client))?;
        self.runtime.block_on(indexed_table.fill(0..KEYS))?;
        let with_index = || {
            let started = Instant::now();
            let puts = self.rate(Work::Put, CLIENTS, &indexed_table)? * started.elapsed().as_secs_f64();
            self.store.wait_for_empty_outboxes()?;
            Ok(puts / started.elapsed().as_secs_f64())
        };
        self.in_turn([&with_index, &|| self.rate(Work::Put, CLIENTS, &self.table)])
    }

    fn transactions(&self) -> Result<[f64; 2]> {
        let transact = async |client, serial| self.table.put_with_next(client, 2 * serial % KEYS).await;
        let transactions = || self.runtime.block_on(load::rate(CLIENTS, self.options.length, transact));
        self.in_turn([&transactions, &|| self.rate(Work::Put, CLIENTS, &self.table)])
    }

    fn pause(&self) -> Result<[f64; 2]> {
        let of_store = || {
            let (client, holder) = self.store.connect(self.runtime)?;
            self.pause_ms(&self.table.through(&client), holder)
        };
        let of_keyspaces = || {
            let keyspaces = self.keyspaces()?;
            self.pause_ms(&keyspaces, keyspaces.first_holder)
        };
        self.in_turn([&of_store, &of_keyspaces])
    }

    /// `holder` has the endpoint of client 0. A put waits for its answer, as that of an SDK does.
    fn pause_ms(&self, items: &impl Items, holder: u32) -> Result<f64> {
        let put = async |item| items.put(1, item).await;
        self.runtime.block_on(load::pause_ms(holder, libc::SIGKILL, KEYS_OF_PAUSE, load::PAUSE_MAX, put))
    }

    fn rate(&self, work: Work, clients: usize, items: &impl Items) -> Result<f64> {
        let request = async |client, serial| items.request(work, client, serial % KEYS).await;
        self.runtime.block_on(load::rate(clients, self.options.length, request))
    }

    fn in_turn(&self, measures: [&dyn Fn() -> Result<f64>; 2]) -> Result<[f64; 2]> {
        let run = |measure: &&dyn Fn() -> Result<f64>| {
            sleep(self.options.length / REST_DIVISOR);
            measure()
        };
        let figures = in_turn(&measures, self.options.turns, run, |figure| *figure)?;
        Ok([figures[0], figures[1]])
    }
}

/// `items`: how many the smaller of the large tables has.
pub fn run(options: &Options<'_>, items: usize) -> Result<()> {
    let is_selected = |name: &str| name.contains(options.only);
    let rows: Vec<_> = COMPARISONS.iter().filter(|row| is_selected(row.name)).collect();
    let has_work = !rows.is_empty() || [MOVE_ROW, WORK_ROW, GROWTH_ROWS].into_iter().any(is_selected);
    ensure!(has_work, "no job's name contains {:?}", options.only);
    let runtime = &tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("{:52}{:>10}{:>10}{:>7}  MUST", "WORK", "STORE", "OTHER", "RATIO");
    if !rows.is_empty() {
        let cluster = &start_servers(options, "tables,etcd")?;
        Keyspaces::create(cluster)?;
        let store = Store::create(cluster, SERVERS)?;
        let table = store.create_table(runtime, KEYS)?;
        let bench = Bench { options, runtime, cluster, store, table };
        for row in rows {
            print_judged_row(row.name, (row.measure)(&bench)?, row.must);
        }
    }
    if is_selected(MOVE_ROW) {
        print_judged_row(MOVE_ROW, growth::puts_during_move(options, runtime, 2 * items)?, Must::AtLeast(0.6));
    }
    if is_selected(WORK_ROW) {
        print_judged_row(WORK_ROW, growth::work_of_servers(options, runtime, items)?, Must::AtMost(1.3));
    }
    if is_selected(GROWTH_ROWS) {
        growth::compare_sizes(options, runtime, items)?;
    }
    Ok(())
}

fn start_servers(options: &Options<'_>, services: &str) -> Result<Cluster> {
    start_cluster(options.dir, options.holdfast, DISK_MIB, &["--sparse", "--serve", services])
}

fn print_judged_row(name: &str, [own, other]: [f64; 2], must: Must) {
    print_row(name, [own, other], &must.judge(own / other));
}

/// Repeats a request whose connection breaks, as every SDK does. A server may have closed that between two runs.
async fn reconnecting<T>(send: impl AsyncFn() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match send().await {
            Ok(reply) => return Ok(reply),
            Err(_) => tokio::time::sleep(PAUSE_BEFORE_REPETITION).await,
        }
    }
    send().await
}

/// Each result differs from all former ones, so that no system can skip a put.
fn new_text(bytes: usize) -> String {
    static SERIAL: AtomicU64 = AtomicU64::new(0);
    let mut random = Prng::new(SERIAL.fetch_add(1, Ordering::Relaxed));
    let mut text = BASE64_STANDARD.encode(random.bytes(bytes));
    text.truncate(bytes);
    text
}
