//! [`World`]: the volumes of a store, and a network that loses, delays and doubles calls. Time is that of a paused runtime.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_attach_handle::Error;
use holdfast_s3_data::{DataVolume, Holders, Message, Presence, Unanswered};
use holdfast_s3_engine::{Context, Request, decode, execute};
use holdfast_service_index::Device;
use holdfast_service_names::s3::{DATA_HEAD_BYTES, SEGMENT_BYTES};
use holdfast_testkit_random::Prng;
use tokio::time::{Instant, sleep, sleep_until};

pub const DATA_VOLUMES: u8 = 2;
const VOLUME_BYTES: u64 = DATA_HEAD_BYTES + 14 * SEGMENT_BYTES;
const BLOCK_BYTES: usize = 4096;
const MILLISECOND: Duration = Duration::from_millis(1);

pub struct World {
    state: Mutex<State>,
    pub presence: Presence,
    began: Instant,
}

pub struct State {
    pub random: Prng,
    pub has_faults: bool,
    pub rows: BTreeMap<Bytes, Bytes>,
    /// By the part.
    pub volumes: BTreeMap<u8, Volume>,
}

#[derive(Default)]
pub struct Volume {
    /// By their offsets.
    pub blocks: BTreeMap<u64, Bytes>,
    pub unreachable_until: Option<Instant>,
    pub read_bytes: u32,
    epoch: u64,
    holder: Option<Arc<DataVolume>>,
}

/// The network as one server sees it.
pub struct Server {
    world: Arc<World>,
    pub cut_off_until: Mutex<Instant>,
    /// It prefers them for its packs. Their calls meet the same faults as others.
    pub own_parts: Vec<u8>,
}

struct Attachment {
    world: Arc<World>,
    part: u8,
    epoch: u64,
}

impl World {
    pub async fn new(random: Prng) -> Arc<World> {
        let state = Mutex::new(State { random, has_faults: false, rows: BTreeMap::new(), volumes: BTreeMap::new() });
        let world = Arc::new(World { state, presence: Presence::default(), began: Instant::now() });
        for part in 1..=DATA_VOLUMES {
            world.take_over(part).await;
        }
        world
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn server(self: &Arc<Self>) -> Arc<Server> {
        let own_parts = vec![self.state().random.between(1, DATA_VOLUMES.into()) as u8];
        Arc::new(Server { world: Arc::clone(self), cut_off_until: Mutex::new(Instant::now()), own_parts })
    }

    /// The former holder gets the calls until its successor has opened the volume.
    pub async fn take_over(self: &Arc<Self>, part: u8) {
        let epoch = {
            let mut state = self.state();
            let volume = state.volumes.entry(part).or_default();
            volume.epoch += 1;
            volume.epoch
        };
        let holder = DataVolume::open(Arc::new(Attachment { world: Arc::clone(self), part, epoch })).await.unwrap();
        self.state().volumes.entry(part).or_default().holder = Some(Arc::new(holder));
    }

    fn fails(&self, ppm: u32) -> bool {
        let mut state = self.state();
        state.has_faults && state.random.chance(ppm)
    }

    /// A long one outlasts every timeout.
    fn delay(&self) -> Duration {
        let longest = if self.fails(8_000) { 25_000 } else { 5 };
        self.state().random.duration(MILLISECOND, longest * MILLISECOND)
    }

    async fn deliver(self: Arc<Self>, part: u8, message: Message, after: Duration) -> Result<Message, Unanswered> {
        sleep(after).await;
        if self.state().volumes.entry(part).or_default().unreachable_until > Some(Instant::now()) {
            return Err(Unanswered("the volume has no quorum".into()));
        }
        if part > 0 {
            let holder = self.state().volumes[&part].holder.clone().expect("the world has opened it");
            return holder.serve(message).await;
        }
        let (request, mut state): (Request, _) = (decode(&message.content).unwrap(), self.state());
        request.turn.iter().for_each(|turn| self.presence.on_heard(turn.session));
        let now = 1 + self.began.elapsed().as_millis() as u64;
        let context = Context {
            now,
            date: now,
            random: state.random.next_u64(),
            index_quota_bytes: 1 << 30,
            // In one of ten seconds, gaps are discarded beside all else.
            is_any_part_on_full_disks: now / 1000 % 10 == 9,
            ..Context::default()
        };
        let (answer, changes) = execute(&state.rows, context, &request).unwrap();
        changes.apply_to(&mut state.rows);
        Ok(Message { content: answer.into(), ..Message::default() })
    }
}

impl Holders for Server {
    fn call(&self, part: u8, message: Message, _: usize) -> BoxFuture<'_, Result<Message, Unanswered>> {
        Box::pin(async move {
            let (world, cut_off_until) = (&self.world, *self.cut_off_until.lock().unwrap());
            sleep_until(cut_off_until).await;
            // A task, since a call arrives although its caller has given up.
            let answer = tokio::spawn(Arc::clone(world).deliver(part, message.clone(), world.delay()));
            if world.fails(30_000) {
                let after = world.state().random.duration(MILLISECOND, 15_000 * MILLISECOND);
                tokio::spawn(Arc::clone(world).deliver(part, message, after));
                return Err(Unanswered("the connection has failed".into()));
            }
            let answer = answer.await.unwrap();
            sleep(world.delay()).await;
            answer
        })
    }

    fn data_volumes(&self) -> Vec<(u8, u64)> {
        (1..=DATA_VOLUMES).map(|part| (part, VOLUME_BYTES)).collect()
    }

    fn own_parts(&self) -> Vec<u8> {
        self.own_parts.clone()
    }
}

impl Attachment {
    /// A request takes effect although its future is dropped.
    fn submit<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut Volume) -> T + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        let (world, part, epoch) = (Arc::clone(&self.world), self.part, self.epoch);
        let request = tokio::spawn(async move {
            let time = world.state().random.duration(MILLISECOND, 10 * MILLISECOND);
            sleep(time).await;
            world.state().volumes.get_mut(&part).filter(|volume| volume.epoch == epoch).map(effect).ok_or(Error::Fenced)
        });
        request.map(Result::unwrap).boxed()
    }
}

impl Device for Attachment {
    fn size(&self) -> u64 {
        VOLUME_BYTES
    }

    fn read(&self, offset: u64, length: u32) -> BoxFuture<'_, Result<Bytes, Error>> {
        self.submit(move |volume| {
            volume.read_bytes = volume.read_bytes.wrapping_add(length);
            let mut data = vec![0; length as usize];
            for (at, block) in volume.blocks.range(offset..offset + u64::from(length)) {
                data[(at - offset) as usize..][..BLOCK_BYTES].copy_from_slice(block);
            }
            data.into()
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64) && offset + data.len() as u64 <= VOLUME_BYTES);
        self.submit(move |volume| {
            let blocks =
                (0..data.len()).step_by(BLOCK_BYTES).map(|at| (offset + at as u64, data.slice(at..at + BLOCK_BYTES)));
            volume.blocks.extend(blocks);
        })
    }

    fn discard(&self, offset: u64, length: u64) -> BoxFuture<'_, Result<(), Error>> {
        self.submit(move |volume| volume.blocks.extract_if(offset..offset + length, |_, _| true).for_each(drop))
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.submit(|_| ())
    }
}
