//! [`World`]: the volumes of a store, their holders, and the network between them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_service_journal::{Changes, ReadError, Rows};
use holdfast_table_engine::{AnyCall, Call, Caller, Reply, Report, Request, Room, decode, encode};
use holdfast_table_parts::{Client, HeldPart, Holders, Options, Storage, Unanswered};
use holdfast_testkit_random::Prng;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

pub const MILLISECOND: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const QUOTA_BYTES: u64 = 256 << 20;
const FIRST_DATE_MS: u64 = 1_800_000_000_000;

pub type Map = BTreeMap<Bytes, Bytes>;

#[derive(Clone)]
pub struct World(Arc<Mutex<State>>);

pub struct State {
    pub random: Prng,
    pub has_faults: bool,
    /// For holders that start from now on.
    pub moves_constantly: bool,
    pub volumes: Vec<Volume>,
    /// Calls for which it is true are lost, and kept in `lost_calls`.
    pub loses: fn(u8, &AnyCall) -> bool,
    pub lost_calls: Vec<(u8, Bytes)>,
    began: Instant,
}

pub struct Volume {
    id: u128,
    pub durable: Map,
    latest: Map,
    /// With their sequence numbers.
    unwritten: VecDeque<(u64, Changes)>,
    sequence: u64,
    epoch: u64,
    holder: Option<Arc<HeldPart<Opening>>>,
    task: Option<JoinHandle<!>>,
    pub room: Room,
    pub clock_offset_ms: i64,
    /// Beyond the usual one.
    pub write_delay: Duration,
    pub unreachable_until: Instant,
}

struct Opening {
    world: World,
    part: usize,
    epoch: u64,
}

impl World {
    /// Returns when the store has all its parts.
    pub async fn start(seed: u64, parts: usize) -> World {
        let world = World::restore(seed, vec![Map::new(); parts]).await;
        sleep(SECOND).await;
        world
    }

    /// In new volumes.
    pub async fn restore(seed: u64, snapshots: Vec<Map>) -> World {
        let world = World(Arc::new(Mutex::new(State {
            random: Prng::new(seed),
            has_faults: false,
            moves_constantly: false,
            volumes: Vec::new(),
            loses: |_, _| false,
            lost_calls: Vec::new(),
            began: Instant::now(),
        })));
        for rows in snapshots {
            world.add_volume(rows).await;
        }
        world
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn client(&self) -> Client {
        Client::new(Arc::new(self.clone()), self.state().random.next_u64())
    }

    pub fn now_ms(&self) -> u64 {
        FIRST_DATE_MS + self.state().began.elapsed().as_millis() as u64
    }

    pub fn snapshot(&self) -> Vec<Map> {
        self.state().volumes.iter().map(|volume| volume.durable.clone()).collect()
    }

    pub async fn reports(&self) -> Vec<Report> {
        self.client().status().await.unwrap().parts.into_iter().map(Option::unwrap).collect()
    }

    pub async fn ask<C: Call>(&self, part: u8, call: C) -> Reply<C::Answer> {
        let request = Request { caller: Caller::Server, turn: None, call: call.into() };
        decode(&self.call(part, encode(&request).into()).await.unwrap()).unwrap()
    }

    pub async fn serve_now(&self, part: u8, request: Bytes) -> Result<Bytes, Unanswered> {
        let holder_of = |volume: &Volume| volume.holder.clone().filter(|_| volume.unreachable_until <= Instant::now());
        let holder = self.state().volumes.get(usize::from(part)).and_then(holder_of);
        holder.ok_or_else(lost)?.serve(request).await
    }

    pub async fn add_volume(&self, rows: Map) {
        let volume = Volume {
            id: self.state().random.next_u64().into(),
            durable: rows,
            latest: Map::new(),
            unwritten: VecDeque::new(),
            sequence: 0,
            epoch: 0,
            holder: None,
            task: None,
            room: Room { quota_bytes: QUOTA_BYTES, are_disks_full: false },
            clock_offset_ms: 0,
            write_delay: Duration::ZERO,
            unreachable_until: Instant::now(),
        };
        self.state().volumes.push(volume);
        self.take_over(self.parts().len() - 1).await;
    }

    /// Some of the transactions that were not durable are lost. The former holder goes on for a while.
    pub async fn take_over(&self, part: usize) {
        let (epoch, options) = {
            let State { volumes, random, moves_constantly, .. } = &mut *self.state();
            let volume = &mut volumes[part];
            volume.write_up_to(volume.sequence - random.between(0, volume.unwritten.len() as u64));
            volume.unwritten.clear();
            volume.latest = volume.durable.clone();
            volume.epoch += 1;
            if let Some(task) = volume.task.take() {
                assert!(!task.is_finished(), "a holder has panicked");
                tokio::spawn(async move {
                    sleep(2 * SECOND).await;
                    task.abort();
                });
            }
            (volume.epoch, Options { part: part as u8, volume: volume.id, moves_constantly: *moves_constantly })
        };
        let opening = Opening { world: self.clone(), part, epoch };
        let holder = HeldPart::open(opening, Arc::new(self.clone()), options).await.unwrap();
        let volume = &mut self.state().volumes[part];
        volume.task = Some(tokio::spawn(Arc::clone(&holder).run()));
        volume.holder = Some(holder);
    }

    /// As a mirror does with the volumes of a former primary.
    pub async fn set_back(&self, snapshots: Vec<Map>) {
        for (volume, rows) in self.state().volumes.iter_mut().zip(snapshots) {
            volume.epoch += 1;
            volume.unwritten.clear();
            volume.durable = rows;
        }
        for part in self.parts() {
            self.take_over(part.into()).await;
        }
    }

    pub async fn set_constant_moves(&self, moves_constantly: bool) {
        self.state().moves_constantly = moves_constantly;
        self.take_over(0).await;
    }

    /// Ends the holders, which refer to the world.
    pub fn stop(&self) {
        for volume in &mut self.state().volumes {
            volume.holder = None;
            let task = volume.task.take().unwrap();
            assert!(!task.is_finished(), "a holder has panicked");
            task.abort();
        }
    }

    fn has_fault(&self, percent: u32) -> bool {
        let mut state = self.state();
        state.has_faults && state.random.percent(percent)
    }

    fn duration(&self, longest: Duration) -> Duration {
        self.state().random.duration(Duration::ZERO, longest)
    }

    async fn delay(&self) {
        sleep(self.duration(if self.has_fault(3) { 200 * MILLISECOND } else { 3 * MILLISECOND })).await;
    }

    async fn deliver(&self, part: u8, request: Bytes) -> Result<Bytes, Unanswered> {
        self.delay().await;
        let loses = self.state().loses;
        if loses(part, &decode::<Request>(&request).unwrap().call) {
            self.state().lost_calls.push((part, request));
            return Err(lost());
        }
        let answer = self.serve_now(part, request).await;
        self.delay().await;
        answer
    }
}

impl Holders for World {
    fn call(&self, part: u8, request: Bytes) -> BoxFuture<'_, Result<Bytes, Unanswered>> {
        Box::pin(async move {
            if self.has_fault(6) {
                let world = self.clone();
                let copy = request.clone();
                tokio::spawn(async move {
                    sleep(world.duration(if world.has_fault(80) { 200 * MILLISECOND } else { 5 * SECOND })).await;
                    world.deliver(part, copy).await
                });
            }
            if self.has_fault(5) {
                // The request is lost, or it is abandoned at its holder, or its answer is lost.
                let _ = timeout(self.duration(10 * MILLISECOND), self.deliver(part, request)).await;
                return Err(lost());
            }
            self.deliver(part, request).await
        })
    }

    fn parts(&self) -> Vec<u8> {
        (0..self.state().volumes.len() as u8).collect()
    }
}

impl Volume {
    fn write_up_to(&mut self, last_sequence: u64) {
        while let Some((_, changes)) = self.unwritten.pop_front_if(|(sequence, _)| *sequence <= last_sequence) {
            changes.apply_to(&mut self.durable);
        }
    }
}

impl Opening {
    fn with_volume<T>(&self, action: impl FnOnce(&mut Volume) -> T) -> Result<T, ReadError> {
        let volume = &mut self.world.state().volumes[self.part];
        if volume.epoch == self.epoch { Ok(action(volume)) } else { Err(ReadError("the volume is fenced".into())) }
    }

    /// The rows are taken out meanwhile, since a call reads the clock of the world.
    fn run_on<T>(
        &self,
        choose: fn(&mut Volume) -> &mut Map,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let rows = self.with_volume(|volume| std::mem::take(choose(volume)))?;
        let result = run(&rows);
        self.with_volume(|volume| *choose(volume) = rows)?;
        result
    }
}

impl Storage for Opening {
    async fn read<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        self.world.delay().await;
        self.run_on(|volume| &mut volume.durable, run)
    }

    async fn peek<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        self.run_on(|volume| &mut volume.latest, run)
    }

    async fn change<T: Send>(
        &self,
        run: impl Fn(&dyn Rows) -> Result<(T, Changes), ReadError> + Send + Sync,
    ) -> Result<T, ReadError> {
        // Two runs give the changes for both maps, and stand for the trial that a real holder may make.
        let (_, of_trial) = self.run_on(|volume| &mut volume.latest, &run)?;
        let (result, changes) = self.run_on(|volume| &mut volume.latest, &run)?;
        let sequence = self.with_volume(|volume| {
            of_trial.apply_to(&mut volume.latest);
            volume.sequence += 1;
            volume.unwritten.push_back((volume.sequence, changes));
            volume.sequence
        })?;
        self.world.delay().await;
        sleep(self.with_volume(|volume| volume.write_delay)?).await;
        self.with_volume(|volume| volume.write_up_to(sequence)).map(|()| result)
    }

    fn room(&self) -> Room {
        self.world.state().volumes[self.part].room
    }

    fn now_ms(&self) -> u64 {
        self.world.now_ms().saturating_add_signed(self.world.state().volumes[self.part].clock_offset_ms)
    }

    fn random(&self) -> u64 {
        self.world.state().random.next_u64()
    }
}

fn lost() -> Unanswered {
    Unanswered("the call is lost".into())
}
