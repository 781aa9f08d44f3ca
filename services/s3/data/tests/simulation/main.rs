//! Gateways, holders and upkeep of a small store, while calls are lost, late and doubled, servers are cut off and killed, and
//! volumes change their holders. The store is often full, so segments are compacted and used again all the time.

#![allow(clippy::unwrap_used, reason = "tests")]

mod full_store;
mod object;
mod slices;
mod slow_clients;
mod world;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_s3_data::{Cache, Client, Holders, keep_up, verify_data, verify_generations};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::buckets::{DropBucket, PutBucket};
use holdfast_s3_engine::check;
use holdfast_s3_engine::state::{Configure, UpgradeFormat};
use holdfast_service_names::s3::DATA_HEAD_BYTES;
use holdfast_testkit_random::Prng;
use holdfast_testkit_seeds::for_each_seed;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::object::BUCKET;
use crate::world::{DATA_VOLUMES, Server, World};
use crate::writer::{Gateways, Writer};

const STORE_ID: u128 = 7;
const SECOND: Duration = Duration::from_secs(1);
const FAULTS_FOR: Duration = Duration::from_secs(100);
/// Longer than any delay, and the end of a session after it.
const REST: Duration = Duration::from_secs(60);
const WRITERS: u64 = 8;

fn gateway(world: &Arc<World>, has_cache: bool) -> (Arc<Server>, Arc<Client>) {
    let (server, cache) = (world.server(), has_cache.then(|| (Arc::new(Cache::new(8 << 20)), STORE_ID)));
    (Arc::clone(&server), Arc::new(Client::new(server, STORE_ID, cache)))
}

async fn create_store(admin: &Client) {
    admin.ask(&Caller::Server, UpgradeFormat).await.unwrap();
    admin.ask(&Caller::Server, Configure { store_id: STORE_ID, settings: Vec::new(), day: 10_000 }).await.unwrap();
    admin.ask(&Caller::Server, PutBucket { name: BUCKET.into(), ..PutBucket::default() }).await.unwrap();
}

/// A store without faults, and its only gateway, which has no cache.
async fn quiet_store() -> (Arc<World>, Arc<Client>) {
    let world = World::new(Prng::new(1)).await;
    let (_, client) = gateway(&world, false);
    create_store(&client).await;
    start_upkeep(&world);
    (world, client)
}

fn run<T>(simulation: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(simulation)
}

fn start_upkeep(world: &Arc<World>) -> (Arc<Server>, JoinHandle<()>) {
    let (server, world) = (world.server(), Arc::clone(world));
    let holders: Arc<dyn Holders> = server.clone();
    (server, tokio::spawn(async move { match keep_up(holders, STORE_ID, &world.presence).await {} }))
}

fn cut_off(server: &Server, time: Duration) {
    *server.cut_off_until.lock().unwrap() = Instant::now() + time;
}

async fn cause_faults(world: &Arc<World>, gateways: &Gateways, random: &mut Prng) {
    let (mut upkeep, end) = (start_upkeep(world), Instant::now() + FAULTS_FOR);
    world.state().has_faults = true;
    while Instant::now() < end {
        sleep(random.duration(SECOND, 6 * SECOND)).await;
        let (number, time) = (random.index(gateways.borrow().len()), random.duration(SECOND / 10, 12 * SECOND));
        match random.below(5) {
            0 => cut_off(&gateways.borrow()[number].0, time),
            1 => cut_off(
                &std::mem::replace(&mut gateways.borrow_mut()[number], gateway(world, number == 0)).0,
                100 * REST,
            ),
            2 => world.take_over(random.between(1, DATA_VOLUMES.into()) as u8).await,
            3 => {
                let part = random.between(0, DATA_VOLUMES.into()) as u8;
                world.state().volumes.entry(part).or_default().unreachable_until = Some(Instant::now() + time);
            }
            _ => {
                let (server, task) = std::mem::replace(&mut upkeep, start_upkeep(world));
                cut_off(&server, 100 * REST);
                task.abort();
            }
        }
        assert_eq!(check(&world.state().rows).unwrap().problems, [""; 0]);
    }
    world.state().has_faults = false;
}

/// Returns the number of acknowledged changes.
async fn simulate(seed: u64) -> u64 {
    let mut random = Prng::new(seed);
    let world = World::new(random.split("world", 0)).await;
    let (gateways, (_, admin)) =
        (Gateways::new((0..3).map(|number| gateway(&world, number == 0)).collect()), gateway(&world, false));
    create_store(&admin).await;
    let mut writers: Vec<_> = (0..WRITERS).map(|number| Writer::new(number, random.split("writer", number))).collect();
    let writing = join_all(writers.iter_mut().map(|writer| writer.run(&gateways, Instant::now() + FAULTS_FOR)));
    tokio::join!(biased; writing, cause_faults(&world, &gateways, &mut random));

    sleep(REST).await;
    for writer in &mut writers {
        writer.read_all(&admin).await;
    }
    let mut report = check(&world.state().rows).unwrap();
    verify_generations(&admin, &mut report).await.unwrap();
    verify_data(&admin, &mut report).await.unwrap();
    assert_eq!(report.problems, [""; 0]);

    admin.ask(&Caller::Server, DropBucket { name: BUCKET.into(), with_objects: true, namespace: None }).await.unwrap();
    sleep(REST / 4).await;
    let state = world.state();
    let report = check(&state.rows).unwrap();
    assert_eq!((report.problems, report.used_segments, report.trash), (Vec::new(), 0, 0));
    assert!(
        state.volumes.values().all(|volume| volume.blocks.range(DATA_HEAD_BYTES..).next().is_none()),
        "data is left"
    );
    writers.iter().map(|writer| writer.acknowledged).sum()
}

#[test]
fn no_object_is_lost_and_all_space_comes_back() {
    for_each_seed(1..=12, |seed| {
        let acknowledged = run(simulate(seed));
        assert!(acknowledged >= 20, "only {acknowledged} changes have succeeded");
    });
}

#[cfg(debug_assertions)]
#[test]
fn the_planted_bugs_are_found() {
    use holdfast_s3_data::bugs;
    use holdfast_testkit_planted::must_find;
    for bug in
        [holdfast_s3_engine::bugs::S3_CHANGE_REPEATED, bugs::S3_GENERATION_UNCHECKED, bugs::S3_WRITE_FAILURE_IGNORED]
    {
        must_find(bug, no_object_is_lost_and_all_space_comes_back);
    }
}
