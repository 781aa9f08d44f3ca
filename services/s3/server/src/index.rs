//! [`HeldIndex`]: runs calls on the index of a store, and withholds each answer until it may be given.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::anyhow;
use holdfast_attach_handle::Handle;
use holdfast_daemon_standby::View as Pool;
use holdfast_s3_data::{Message, Presence, Unanswered};
use holdfast_s3_engine::access::Caller;
use holdfast_s3_engine::state::{GetStatus, Status};
use holdfast_s3_engine::{CHANGES_BYTES_MAX, Context, Millis, Report, Request, decode, execute};
use holdfast_service_index::{Cache, Config, Index};
use holdfast_service_journal::{Changes, Limits, View, advance_date};
use holdfast_service_names::s3::index_quota_bytes;
use holdfast_service_names::{S3_POOL, part_in};
use holdfast_service_server::Attached;
use holdfast_types::id::VolumeId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::{block_in_place, spawn_blocking};

const LIMITS: Limits =
    Limits { checkpoint_bytes: 8 << 20, checkpoint_rows: 25_000, transaction_bytes_max: CHANGES_BYTES_MAX };
const INDEX: Config = Config { kind: *b"s3store1", ring_bytes: 48 << 20, limits: LIMITS };
/// Each blocks a thread while it waits for a page.
const READS_MAX: usize = 16;
/// A longer call, such as the completion of many parts, runs where it delays no other store.
const SHORT_BYTES_MAX: usize = 16 << 10;

pub(crate) struct HeldIndex {
    id: VolumeId,
    /// The name of the store.
    store: String,
    index: Index,
    handle: Arc<Handle>,
    pool: watch::Receiver<Pool>,
    pub presence: Presence,
    /// Locked by the one transaction that runs.
    writer: tokio::sync::Mutex<()>,
    reads: Semaphore,
    checks: Arc<Semaphore>,
    /// See [`Context::date`]; with the instant that it belongs to.
    date: Mutex<(Millis, Instant)>,
}

impl HeldIndex {
    pub async fn open<H>(store: &str, attached: &Attached<'_, H>, cache: Cache) -> anyhow::Result<HeldIndex> {
        let index = Index::open(Arc::clone(&attached.handle) as _, INDEX, cache).await?;
        let request = Request { caller: Caller::Server, turn: None, call: GetStatus.into(), circumstances: None };
        let status = decode::<holdfast_s3_engine::Result<Status>>(
            &execute(&index.durable_view(), Context::default(), &request)?.0,
        );
        let date = status.ok_or_else(|| anyhow!("its state cannot be read"))??.state.date;
        Ok(HeldIndex {
            id: attached.route.id,
            store: store.to_owned(),
            index,
            handle: Arc::clone(&attached.handle),
            pool: attached.server.standby.view(),
            presence: Presence::default(),
            writer: Default::default(),
            reads: Semaphore::new(READS_MAX),
            checks: Arc::new(Semaphore::new(1)),
            date: Mutex::new((date, Instant::now())),
        })
    }

    /// Writes the journal, until the index has to be opened again.
    pub async fn run(&self) -> anyhow::Result<Infallible> {
        let are_disks_full = || self.pool.borrow().volumes.get(&self.id).is_some_and(|volume| volume.disks_full);
        Ok(self.index.run(are_disks_full).await?)
    }

    pub async fn serve(&self, message: Message) -> Result<Message, Unanswered> {
        let request: Request =
            decode(&message.content).ok_or_else(|| Unanswered("the call has an unknown format".into()))?;
        request.turn.iter().for_each(|turn| self.presence.on_heard(turn.session));
        let run = |view: &View| match message.content.len() {
            ..=SHORT_BYTES_MAX => self.execute(view, &request),
            _ => block_in_place(|| self.execute(view, &request)),
        };
        let answer = if request.call.is_change() {
            self.change(run, request.turn.is_some()).await?
        } else {
            self.index.confirm().await;
            let _turn = self.reads.acquire().await;
            run(&self.index.durable_view())?.0
        };
        Ok(Message { content: answer.into(), ..Message::default() })
    }

    /// One at a time, since its view keeps the space of former rows.
    pub async fn check(&self) -> anyhow::Result<Report> {
        let turn = Arc::clone(&self.checks).acquire_owned().await?;
        self.index.confirm().await;
        let view = self.index.durable_view();
        Ok(spawn_blocking(move || holdfast_s3_engine::check(&view).inspect(|_| drop(turn))).await??)
    }

    async fn change(
        &self,
        run: impl Fn(&View) -> Result<(Vec<u8>, Changes), Unanswered>,
        is_of_gateway: bool,
    ) -> Result<Vec<u8>, Unanswered> {
        // It would wait anyway. A trial reads its pages, so that the writer does not wait for the volume.
        if is_of_gateway && self.writer.try_lock().is_err() {
            let _turn = self.reads.acquire().await;
            run(&self.index.latest_view())?;
        }
        let (answer, ticket) = {
            let _writer = self.writer.lock().await;
            loop {
                let (answer, changes) = run(&self.index.latest_view())?;
                match self.index.commit(changes) {
                    Some(ticket) => break (answer, ticket),
                    None => self.index.wait_for_room().await,
                }
            }
        };
        self.index.wait_for_ticket(ticket).await;
        Ok(answer)
    }

    /// After a read has failed, the index is opened again.
    fn execute(&self, view: &View, request: &Request) -> Result<(Vec<u8>, Changes), Unanswered> {
        execute(view, self.context(), request).map_err(|error| Unanswered(error.to_string()))
    }

    fn context(&self) -> Context {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as Millis;
        let mut date = self.date.lock();
        let elapsed = date.1.elapsed().as_millis() as Millis;
        *date = (advance_date(date.0, now, elapsed), date.1 + Duration::from_millis(elapsed));
        let random = getrandom::u64().expect("the kernel gave random numbers when the process started");
        let pool = self.pool.borrow();
        let own_volume = pool.volumes.get(&self.id);
        // An idle handle learns of a new size only with its next request.
        let size = self.handle.size().max(own_volume.map_or(0, |volume| volume.size_bytes));
        let full_volumes = pool.volumes.values().filter(|volume| volume.disks_full);
        let mut full_parts = full_volumes.filter_map(|volume| part_in(S3_POOL, &volume.service));
        Context {
            now,
            date: date.0,
            random,
            // With this quota the store is full, whatever rows it has.
            index_quota_bytes: if self.index.lacks_space() { 1 } else { index_quota_bytes(size) },
            is_index_on_full_disks: own_volume.is_some_and(|volume| volume.disks_full),
            is_any_part_on_full_disks: full_parts.any(|(store, _)| store == self.store),
        }
    }
}
