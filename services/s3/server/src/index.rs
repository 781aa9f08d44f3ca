//! [`HeldIndex`]: runs calls on the index of a store.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::anyhow;
use holdfast_daemon_standby::View as Pool;
use holdfast_s3_data::{Message, Presence, Unanswered};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::state::{GetStatus, Status};
use holdfast_s3_engine::{CHANGES_BYTES_MAX, Context, Millis, Report, Request, decode, execute};
use holdfast_service_index::{Cache, Config};
use holdfast_service_journal::{Changes, Limits, ReadError, View, advance_date};
use holdfast_service_names::s3::index_quota_bytes;
use holdfast_service_names::{S3_POOL, part_in};
use holdfast_service_server::Attached;
use holdfast_service_store::IndexedVolume;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::{block_in_place, spawn_blocking};

const LIMITS: Limits =
    Limits { checkpoint_bytes: 8 << 20, checkpoint_rows: 25_000, transaction_bytes_max: CHANGES_BYTES_MAX };
const INDEX: Config = Config { kind: *b"s3store1", ring_bytes: 48 << 20, limits: LIMITS };
/// A longer call, such as the completion of many parts, runs where it delays no other store.
const SHORT_BYTES_MAX: usize = 16 << 10;

pub(crate) struct HeldIndex {
    /// The name of the store.
    store: String,
    volume: IndexedVolume,
    pool: watch::Receiver<Pool>,
    pub presence: Presence,
    checks: Arc<Semaphore>,
    /// See [`Context::date`]; with the instant that it belongs to.
    date: Mutex<(Millis, Instant)>,
}

impl HeldIndex {
    pub async fn open<H>(store: &str, attached: &Attached<'_, H>, cache: Cache) -> anyhow::Result<HeldIndex> {
        let volume = IndexedVolume::open(attached, INDEX, cache).await?;
        let request = Request { caller: Caller::Server, turn: None, call: GetStatus.into(), circumstances: None };
        let status = decode::<holdfast_s3_engine::Result<Status>>(
            &volume.peek(|view| execute(view, Context::default(), &request)).await?.0,
        );
        let date = status.ok_or_else(|| anyhow!("its state cannot be read"))??.state.date;
        Ok(HeldIndex {
            store: store.to_owned(),
            volume,
            pool: attached.server.standby.view(),
            presence: Presence::default(),
            checks: Arc::new(Semaphore::new(1)),
            date: Mutex::new((date, Instant::now())),
        })
    }

    /// Writes the journal, until the index has to be opened again.
    pub async fn run(&self) -> anyhow::Result<!> {
        self.volume.run().await
    }

    pub async fn serve(&self, message: Message) -> Result<Message, Unanswered> {
        let request: Request =
            decode(&message.content).ok_or_else(|| Unanswered("the call has an unknown format".into()))?;
        request.turn.iter().for_each(|turn| self.presence.on_heard(turn.session));
        let run = |view: &View| match message.content.len() {
            ..=SHORT_BYTES_MAX => execute(view, self.context(), &request),
            _ => block_in_place(|| execute(view, self.context(), &request)),
        };
        let answer = self.run_call(&request, run).await.map_err(|error| Unanswered(error.to_string()))?;
        Ok(Message { content: answer.into(), ..Message::default() })
    }

    /// One at a time, since its view keeps the space of former rows.
    pub async fn check(&self) -> anyhow::Result<Report> {
        let turn = Arc::clone(&self.checks).acquire_owned().await?;
        let view = self.volume.read(|view| view).await;
        Ok(spawn_blocking(move || holdfast_s3_engine::check(&view).inspect(|_| drop(turn))).await??)
    }

    async fn run_call(
        &self,
        request: &Request,
        run: impl Fn(&View) -> Result<(Vec<u8>, Changes), ReadError>,
    ) -> Result<Vec<u8>, ReadError> {
        if !request.call.is_change() {
            return Ok(self.volume.read(|view| run(&view)).await?.0);
        }
        let is_of_gateway = request.turn.is_some();
        if is_of_gateway {
            self.volume.maybe_try_out(&run).await?;
        }
        self.volume.change(run).await
    }

    fn context(&self) -> Context {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as Millis;
        let mut date = self.date.lock();
        let elapsed = date.1.elapsed().as_millis() as Millis;
        *date = (advance_date(date.0, now, elapsed), date.1 + Duration::from_millis(elapsed));
        let random = getrandom::u64().expect("the kernel gave random numbers when the process started");
        let index_quota_bytes = self.volume.quota_bytes(index_quota_bytes);
        let is_index_on_full_disks = self.volume.are_disks_full();
        let pool = self.pool.borrow();
        let full_volumes = pool.volumes.values().filter(|volume| volume.disks_full);
        let mut full_parts = full_volumes.filter_map(|volume| part_in(S3_POOL, &volume.service));
        Context {
            now,
            date: date.0,
            random,
            index_quota_bytes,
            is_index_on_full_disks,
            is_any_part_on_full_disks: full_parts.any(|(store, _)| store == self.store),
        }
    }
}
