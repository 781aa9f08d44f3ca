//! `--buckets`: an S3 store with three replicas and three servers, beside three nodes of Garage and a bare volume. All have the
//! same disk. Both stores have the same client, without TLS, which spreads its requests over all three endpoints.

mod slow_tenant;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_random::Prng;
use holdfast_testkit_s3::{Client, repeated};
use tokio::runtime::Runtime;

use self::slow_tenant::{Direction, SlowTenant};
use crate::fio;
use crate::garage::Garage;
use crate::jobs::JOBS;
use crate::load;
use crate::processes::{peak_mib, wait_until_quiet};
use crate::report::Must;
use crate::turns::{Options, in_turn, median};
use crate::volume::{Access, Volume, start_cluster};

const STORE: &str = "default";
const SERVE: [&str; 3] = ["--serve", "s3", "--sparse"];
const MIB: usize = 1 << 20;
const SMALL_BYTES: usize = 4096;
/// The small objects that are read.
const READ_KEYS: usize = 2000;
const LISTED_KEYS: usize = 100_000;
const PART_MIB: usize = 8;
const CACHED_MIB: usize = 128;
const VOLUME_MIB: u64 = 256;
/// For a server without a cache: its buffers, its index and its connections.
const SERVER_MIB_MAX: f64 = 1024.0;

struct Bench<'a> {
    options: &'a Options<'a>,
    runtime: Runtime,
    /// That of the store, and that of Garage.
    clients: [Client; 2],
    volume: Volume,
    random: RefCell<Prng>,
}

enum Target<'a> {
    Store(&'a Client),
    /// With the number of a job.
    Volume(usize),
}

/// `size_mib`: of the large object.
pub fn run(options: &Options<'_>, size_mib: u64) -> Result<()> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match options.only {
        "memory" => memory(options, &runtime()?),
        "million" => million(options, &runtime()?),
        "slow" => slow_tenant(options, &runtime()?),
        "" => {
            compare(options, runtime()?, size_mib as usize)?;
            memory(options, &runtime()?)?;
            slow_tenant(options, &runtime()?)?;
            million(options, &runtime()?)
        }
        _ => compare(options, runtime()?, size_mib as usize),
    }
}

fn compare(options: &Options<'_>, runtime: Runtime, size_mib: usize) -> Result<()> {
    fio::require(&["fio", "garage"])?;
    let ((mut cluster, client), garage) = (start_store(options, &runtime)?, start_garage(options, &runtime, true)?);
    let volume = Volume::start("volume", Access::Socket, options.dir, options.holdfast, VOLUME_MIB)?;
    fio::fill(&volume, options.dir, VOLUME_MIB)?;
    let mut bench = Bench {
        options,
        runtime,
        clients: [client, garage.client.clone()],
        volume,
        random: RefCell::new(Prng::new(1)),
    };
    println!(
        "{:36}{:>9}{:>9}{:>7}  {:22}{:>9}{:>7}  MUST",
        "WORK", "STORE", "GARAGE", "RATIO", "MUST", "VOLUME", "RATIO"
    );
    bench.small_objects()?;
    bench.large_objects(size_mib)?;

    let (listing, cached) = ("LIST keys/s", "GET MiB/s, 128 MiB, cached");
    if !listing.contains(options.only) && !cached.contains(options.only) {
        return Ok(());
    }
    drop(garage);
    let garage = start_garage(options, &bench.runtime, false)?;
    bench.clients[1] = garage.client.clone();
    bench.prepare(listing, async |client| fill(client, "listed", 0..LISTED_KEYS, 0).await)?;
    bench.row(listing, 1.5, None, async |client| Ok(list(client, "listed").await? as f64))?;

    cluster.environment.clear();
    cluster.restart(&SERVE)?;
    bench.clients[0] = connect(&cluster)?;
    bench.prepare(cached, async |client| {
        client.upload("bench/cached", &bench.parts(CACHED_MIB)).await?;
        client.download("bench/cached").await.map(drop)
    })?;
    bench.row(cached, 3.0, None, async |client| Ok(client.download("bench/cached").await? as f64 / MIB as f64))
}

impl Bench<'_> {
    fn small_objects(&self) -> Result<()> {
        let (length, written) = (self.options.length, Cell::new(0));
        let put = async |client: &Client, _| {
            let data = self.random.borrow_mut().bytes(SMALL_BYTES);
            client.put(&key("written", written.replace(written.get() + 1)), data).await.map(drop)
        };
        self.row("PUT/s, 4 KiB, 1 client", 1.0, Some((0, 0.25)), async |client| repeat(client, 1, length, put).await)?;
        self.row("PUT/s, 4 KiB, 32 clients", 4.0, Some((1, 0.25)), async |client| {
            repeat(client, 32, length, put).await
        })?;
        let work = "GET/s, 4 KiB, 32 clients, no cache";
        self.prepare(work, async |client| fill(client, "read", 0..READ_KEYS, SMALL_BYTES).await)?;
        let get = async |client: &Client, number| client.get(&key("read", number % READ_KEYS)).await.map(drop);
        self.row(work, 1.0, Some((3, 0.14)), async |client| repeat(client, 32, length, get).await)
    }

    fn large_objects(&self, size_mib: usize) -> Result<()> {
        let work = format!("PUT MiB/s, {size_mib} MiB in parts");
        let put =
            async |client: &Client| client.upload("bench/large", &self.parts(size_mib)).await.map(|()| size_mib as f64);
        self.row(&work, 0.8, Some((4, 0.45)), put)?;
        let reading = format!("GET MiB/s, {size_mib} MiB, no cache");
        if !work.contains(self.options.only) {
            self.prepare(&reading, async |client| put(client).await.map(drop))?;
        }
        self.row(&reading, 1.0, Some((5, 0.2)), async |client| {
            Ok(client.download("bench/large").await? as f64 / MIB as f64)
        })
    }

    /// They overlap in memory, and no two blocks are equal, since Garage would store those once.
    fn parts(&self, size_mib: usize) -> Vec<Bytes> {
        let noise = Bytes::from(self.random.borrow_mut().bytes((PART_MIB + 1) * MIB));
        (0..size_mib / PART_MIB).map(|part| noise.slice(part..part + PART_MIB * MIB)).collect()
    }

    fn prepare(&self, work: &str, preparation: impl AsyncFn(&Client) -> Result<()>) -> Result<()> {
        let clients = self.clients.iter().filter(|_| work.contains(self.options.only));
        clients.into_iter().try_for_each(|client| self.runtime.block_on(preparation(client)))
    }

    /// `measure` returns how much it has done. `of_volume`: the number of the job that matches it, and the least ratio to that.
    fn row(
        &self,
        work: &str,
        must: f64,
        of_volume: Option<(usize, f64)>,
        measure: impl AsyncFn(&Client) -> Result<f64>,
    ) -> Result<()> {
        let Options { dir, turns, length, only, .. } = *self.options;
        if !work.contains(only) {
            return Ok(());
        }
        let run = |target: &Target<'_>| {
            wait_until_quiet()?;
            match *target {
                Target::Store(client) => self.runtime.block_on(per_second(measure(client))),
                Target::Volume(job) => Ok(fio::run(&self.volume, &JOBS[job], dir, VOLUME_MIB, length)?.rate),
            }
        };
        let stores = self.clients.iter().map(Target::Store);
        let targets: Vec<_> = stores.chain(of_volume.map(|(job, _)| Target::Volume(job))).collect();
        let rates = in_turn(&targets, turns, run, |rate| *rate)?;
        let (own, garage) = (rates[0], rates[1]);
        let beside_volume = of_volume.zip(rates.get(2)).map(|((_, must), volume)| {
            format!("{volume:9.0}{:7.2}  {}", own / volume, Must::AtLeast(must).judge(own / volume))
        });
        let verdict = Must::AtLeast(must).judge(own / garage);
        println!(
            "{work:36}{own:9.0}{garage:9.0}{:7.2}  {verdict:22}{}",
            own / garage,
            beside_volume.unwrap_or_default()
        );
        Ok(())
    }
}

/// The peaks of all servers, with all requests at one gateway.
fn memory(options: &Options<'_>, runtime: &Runtime) -> Result<()> {
    let ((cluster, client), data) = (start_store(options, runtime)?, Bytes::from(Prng::new(2).bytes(MIB)));
    let repetitions = Cell::new(0);
    let put = async |number: usize, mib: usize| {
        let (request, length) = (format!("PUT /bench/{number}"), (mib * MIB).to_string());
        let send = async || client.send(&request, &[("content-length", &length)], repeated(&data, mib, true)).await;
        let mut reply = send().await?;
        // As every SDK does. With a slow disk, the last uploads wait for memory longer than a server lets them.
        if reply.code() == "SlowDown" {
            repetitions.set(repetitions.get() + 1);
            reply = send().await?;
        }
        reply.success()
    };
    let report = |work: &str| {
        let peaks =
            cluster.processes("serve").into_iter().map(|server| peak_mib(server.pid)).collect::<Result<Vec<_>>>()?;
        let peak = peaks.into_iter().fold(0.0, f64::max);
        println!("Peak memory of a server after {work}: {peak:.0} MiB; {}", Must::AtMost(SERVER_MIB_MAX).judge(peak));
        anyhow::Ok(())
    };
    runtime.block_on(put(0, 5 << 10))?;
    ensure!(runtime.block_on(client.download("bench/0"))? == 5 << 30, "the object has another size");
    report("one PUT and one GET of 5 GiB")?;
    runtime.block_on(try_join_all((1..=1000).map(|number| put(number, 2))))?;
    report(&format!("1,000 uploads of 2 MiB at once, {} of them repeated after SlowDown", repetitions.get()))
}

/// The small requests of one tenant, alone and beside the slow clients of another one, all at one gateway.
fn slow_tenant(options: &Options<'_>, runtime: &Runtime) -> Result<()> {
    let (cluster, client) = start_store(options, runtime)?;
    let tenant = SlowTenant::create(&cluster, STORE, runtime)?;
    let data = Bytes::from(Prng::new(4).bytes(SMALL_BYTES));
    let measure = async || {
        let started = Instant::now();
        let mut times = [Vec::new(), Vec::new()];
        while started.elapsed() < options.length {
            times[0]
                .push(1000.0 / per_second(async { client.put("bench/small", data.clone()).await.map(|_| 1.0) }).await?);
            times[1].push(1000.0 / per_second(async { client.get("bench/small").await.map(|_| 1.0) }).await?);
        }
        anyhow::Ok(times.map(|times| (times.iter().sum::<f64>() / times.len() as f64, median(times, |time| *time))))
    };
    let run = |direction: &Option<Direction>| {
        wait_until_quiet()?;
        tenant.run_beside(*direction, || runtime.block_on(measure()))
    };
    let runs =
        in_turn(&[None, Some(Direction::Upload), Some(Direction::Download)], options.turns, run, |[put, _]| put.1)?;
    for (load, times) in ["uploads", "downloads"].iter().zip(&runs[1..]) {
        for (work, ((mean_alone, alone), (mean, beside))) in ["PUT", "GET"].iter().zip(runs[0].iter().zip(times)) {
            println!(
                "A {work} beside 1,000 slow {load}: {beside:.2} ms (mean {mean:.2}), alone {alone:.2} ms (mean {mean_alone:.2}); {:.2}, {}",
                beside / alone,
                Must::AtMost(2.0).judge(beside / alone)
            );
        }
    }
    Ok(())
}

/// Objects have one byte, so that the disk needs room only for the index.
fn million(options: &Options<'_>, runtime: &Runtime) -> Result<()> {
    let (cluster, client) = start_store(options, runtime)?;
    cluster.run(&["s3", "set", STORE, "--index-size", "1Gi"])?;
    let random = RefCell::new(Prng::new(3));
    let measure = |keys: Range<usize>| {
        runtime.block_on(fill(&client, "many", keys.clone(), 1))?;
        wait_until_quiet()?;
        let some_key = || key("many", random.borrow_mut().index(keys.end));
        let request = async |work: usize, client: &Client| match work {
            0 => client.put(&some_key(), "a").await.map(drop),
            1 => client.get(&some_key()).await.map(drop),
            _ => client
                .get(&format!("bench?list-type=2&start-after={}", some_key().replace("bench/", "")))
                .await
                .map(drop),
        };
        let run = |work: &usize| {
            runtime.block_on(per_second(repeat(&client, 1, options.length, async |client, _| {
                request(*work, client).await
            })))
        };
        in_turn(&[0, 1, 2], options.turns, run, |rate| *rate)
    };
    let (few, many) = (measure(0..LISTED_KEYS)?, measure(LISTED_KEYS..10 * LISTED_KEYS)?);
    for ((work, few), many) in ["PUT", "GET", "page of a listing"].iter().zip(few).zip(many) {
        let (few, many) = (1000.0 / few, 1000.0 / many);
        println!(
            "A {work}: {few:.2} ms with 100,000 objects, {many:.2} ms with 1,000,000; {:.2}, {}",
            many / few,
            Must::AtMost(1.5).judge(many / few)
        );
    }
    Ok(())
}

/// Without a cache, and with the bucket `bench`.
fn start_store(options: &Options<'_>, runtime: &Runtime) -> Result<(Cluster, Client)> {
    let mut cluster = start_cluster(options.dir, options.holdfast, 64 << 10, &SERVE)?;
    cluster.environment.push(("HOLDFAST_S3_CACHE", "0"));
    cluster.restart(&SERVE)?;
    let client = connect(&cluster)?;
    runtime.block_on(client.put("bench", ""))?;
    Ok((cluster, client))
}

fn start_garage(options: &Options<'_>, runtime: &Runtime, has_flushes: bool) -> Result<Garage> {
    let garage = Garage::start(options.dir, has_flushes)?;
    wait_for("Garage creates a bucket", || runtime.block_on(garage.client.put("bench", "")))?;
    Ok(garage)
}

fn connect(cluster: &Cluster) -> Result<Client> {
    wait_for("all three endpoints serve", || {
        let ((urls, _), [id, secret, _]) = (cluster.s3_store(STORE)?, cluster.s3_key(STORE, "admin")?);
        ensure!(urls.len() == 3, "only {urls:?} do");
        Client::new(urls, &id, &secret, "")
    })
}

/// Consecutive numbers are far apart in the order of the keys.
fn key(prefix: &str, number: usize) -> String {
    format!("bench/{prefix}-{:08x}", (number as u32).wrapping_mul(0x9e37_79b1))
}

async fn per_second(work: impl Future<Output = Result<f64>>) -> Result<f64> {
    let started = Instant::now();
    Ok(work.await? / started.elapsed().as_secs_f64())
}

/// Each client has one request under way, and the requests go to the endpoints in turn. Returns the number of requests.
async fn repeat(
    all: &Client,
    clients: usize,
    length: Duration,
    request: impl AsyncFn(&Client, usize) -> Result<()>,
) -> Result<f64> {
    let started = Instant::now();
    let endpoints: Vec<_> = (0..all.urls.len()).map(|number| all.at(number)).collect();
    let send = async |_, serial: usize| request(&endpoints[serial % endpoints.len()], serial).await;
    Ok(load::repeat_while(clients, |_| started.elapsed() < length, send).await? as f64)
}

async fn fill(all: &Client, prefix: &str, numbers: Range<usize>, bytes: usize) -> Result<()> {
    let numbers = RefCell::new(numbers);
    let next = || numbers.borrow_mut().next();
    let writer = async |endpoint| {
        let client = all.at(endpoint);
        while let Some(number) = next() {
            client.put(&key(prefix, number), Prng::new(number as u64).bytes(bytes)).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..64).map(writer)).await.map(drop)
}

/// Returns the number of keys.
async fn list(client: &Client, prefix: &str) -> Result<usize> {
    let (mut count, mut after) = (0, prefix.to_owned());
    loop {
        let request = format!("GET /bench?list-type=2&prefix={prefix}&start-after={after}");
        let mut keys = client.send(&request, &[], "").await?.success()?.values("Key");
        count += keys.len();
        let Some(last) = keys.pop() else { return Ok(count) };
        after = last;
    }
}
