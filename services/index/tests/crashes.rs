//! Crashes of an index with the real redb: after every write, with every subset of the writes that are then in flight.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use holdfast_attach_handle::Error;
use holdfast_service_index::{Config, Device, Index};
use holdfast_service_journal::{Limits, Rows as _, Transaction};
use holdfast_testkit_random::Prng;

const BLOCK: usize = 4096;
const VOLUME_BYTES: u64 = 55 << 20;
const CONFIG: Config = Config {
    kind: *b"testing1",
    ring_bytes: 192 << 10,
    limits: Limits { checkpoint_bytes: 32 << 10, checkpoint_rows: 40, transaction_bytes_max: 48 << 10 },
    cache_bytes: 64 << 10,
};
/// With more writes in flight, as many subsets are drawn at random as these have.
const EXHAUSTIVE_WRITES_MAX: usize = 4;
/// How many crashes are followed by another run. Each adds up to some hundred openings of two milliseconds.
const SECOND_RUNS: usize = 8;

type Blocks = BTreeMap<u64, Bytes>;
type Map = BTreeMap<Bytes, Bytes>;

#[derive(Clone)]
enum Change {
    Write(u64, Bytes),
    Discard(std::ops::Range<u64>),
}

#[derive(Clone)]
enum Event {
    Sent(usize, Change),
    Done(usize),
    /// The number of the first state that a crash may leave from now on.
    Acknowledged(usize),
}

#[derive(Default)]
struct Recorder {
    blocks: Mutex<Blocks>,
    events: Mutex<Vec<Event>>,
    is_full: AtomicBool,
}

impl Change {
    fn apply(&self, blocks: &mut Blocks) {
        match self {
            Change::Write(offset, data) => {
                blocks.extend((*offset..).step_by(BLOCK).zip(data.chunks(BLOCK).map(|block| data.slice_ref(block))));
            }
            Change::Discard(range) => blocks.retain(|offset, _| !range.contains(offset)),
        }
    }
}

impl Recorder {
    fn note(&self, event: impl FnOnce(usize) -> Event) -> usize {
        let mut events = self.events.lock().expect("no test has panicked");
        let number = events.len();
        events.push(event(number));
        number
    }

    /// Stays in flight for a few polls, so that requests overlap and end in another order.
    fn change(&self, change: Change) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.is_full.load(Ordering::Relaxed) {
                return Err(Error::NoSpace);
            }
            let number = self.note(|number| Event::Sent(number, change.clone()));
            let mut polls = 1 + Prng::new(number as u64).below(4);
            std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                polls -= 1;
                if polls == 0 { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
            })
            .await;
            change.apply(&mut self.blocks.lock().expect("no test has panicked"));
            self.note(|_| Event::Done(number));
            Ok(())
        })
    }
}

impl Device for Recorder {
    fn size(&self) -> u64 {
        VOLUME_BYTES
    }

    fn read(&self, offset: u64, length: u32) -> BoxFuture<'_, Result<Bytes, Error>> {
        let mut bytes = vec![0; length as usize];
        for (at, block) in self.blocks.lock().expect("no test has panicked").range(offset..offset + u64::from(length)) {
            bytes[(at - offset) as usize..][..BLOCK].copy_from_slice(block);
        }
        Box::pin(std::future::ready(Ok(bytes.into())))
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        assert!(offset.is_multiple_of(BLOCK as u64) && data.len().is_multiple_of(BLOCK) && data.len() <= 1 << 20);
        assert!(offset + data.len() as u64 <= VOLUME_BYTES, "a write lies beyond the end of the volume");
        self.change(Change::Write(offset, data))
    }

    fn discard(&self, offset: u64, length: u64) -> BoxFuture<'_, Result<(), Error>> {
        self.change(Change::Discard(offset..offset + length))
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Opens the blocks and commits transactions. Returns what the device saw, and the state after each, from the opening on.
async fn run(blocks: Blocks, transactions: usize, random: Prng) -> (Vec<Event>, Vec<Map>) {
    let device = Arc::new(Recorder { blocks: Mutex::new(blocks), ..Recorder::default() });
    let index = Index::open(Arc::clone(&device) as Arc<dyn Device>, CONFIG).await.expect("the index opens");
    assert!(!index.needed_repair(), "the opening read the whole tree");
    let states = Mutex::new(vec![content(&index)]);
    let (index, states_so_far, recorder, random) = (&index, &states, &device, &random);
    let commit = |number: usize| async move {
        loop {
            let (view, mut random) = (index.latest_view(), random.split("transaction", number as u64));
            let mut transaction = Transaction::new(&view);
            let mut state = states_so_far.lock().expect("no test has panicked").last().cloned().unwrap_or_default();
            for _ in 0..random.between(1, 3) {
                let (key, length) =
                    (Bytes::from(format!("key {}", random.below(200))), *random.pick(&[0, 20, 300, 15_000]));
                let value = Bytes::from(random.bytes(length));
                if random.percent(25) {
                    state.remove(&key);
                    transaction.delete(key);
                } else {
                    state.insert(key.clone(), value.clone());
                    transaction.put(key, value);
                }
            }
            let Some(ticket) = index.commit(transaction.finish()) else {
                index.wait_for_room().await;
                continue;
            };
            let number = {
                let mut states = states_so_far.lock().expect("no test has panicked");
                states.push(state);
                states.len() - 1
            };
            index.wait_for_ticket(ticket).await;
            recorder.note(|_| Event::Acknowledged(number));
            return;
        }
    };
    tokio::select! {
        () = futures::stream::iter(0..transactions).for_each_concurrent(3, commit) => {}
        Err(error) = index.run() => panic!("{error}"),
    }
    let states = states.into_inner().expect("no test has panicked");
    assert!(states.last() == Some(&content(index)), "the view differs from the model");
    let events = device.events.lock().expect("no test has panicked").clone();
    (events, states)
}

fn content(index: &Index) -> Map {
    let mut map = Map::new();
    let scanned = index.durable_view().scan(b"", b"z", &mut |key, value| {
        map.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    });
    scanned.expect("the tree can be read");
    map
}

/// What crashes can leave, each with the first state that it may show.
fn crashes(mut blocks: Blocks, events: &[Event], random: &mut Prng) -> Vec<(Blocks, usize)> {
    let (mut in_flight, mut acknowledged, mut crashes) = (BTreeMap::new(), 0, Vec::new());
    for event in events {
        match event {
            Event::Sent(number, change) => drop(in_flight.insert(number, change)),
            Event::Done(number) => in_flight.remove(number).expect("it was sent").apply(&mut blocks),
            Event::Acknowledged(state) => {
                acknowledged = acknowledged.max(*state);
                crashes.push((blocks.clone(), acknowledged));
            }
        }
        // The other subsets were there before this write was sent.
        let Event::Sent(_, latest) = event else { continue };
        let others = in_flight.len() - 1;
        for subset in 0..1 << others.min(EXHAUSTIVE_WRITES_MAX) {
            let mut left = blocks.clone();
            for (place, change) in in_flight.values().take(others).enumerate() {
                if if others > EXHAUSTIVE_WRITES_MAX { random.one_in(2) } else { subset >> place & 1 == 1 } {
                    change.apply(&mut left);
                }
            }
            latest.apply(&mut left);
            crashes.push((left, acknowledged));
        }
    }
    crashes
}

async fn check(blocks: Blocks, allowed: &[Map]) {
    let (_, states) = run(blocks, 0, Prng::new(0)).await;
    assert!(allowed.contains(&states[0]), "a crash lost an acknowledged transaction, or kept a part of one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_crash_at_any_write_leaves_whole_transactions_with_all_that_were_acknowledged() {
    let mut random = Prng::new(1);
    let (events, states) = run(Blocks::new(), 120, random.split("first", 0)).await;
    // The header of redb lies behind that of the index, the ring, and the table of the extents.
    let header = (1 << 20) + CONFIG.ring_bytes + (4 << 20);
    let is_of_tree = |event: &&Event| matches!(event, Event::Sent(_, Change::Write(offset, _)) if *offset == header);
    assert!(events.iter().filter(is_of_tree).count() > 10, "the run has too few checkpoints");
    let first_crashes = crashes(Blocks::new(), &events, &mut random);
    let spacing = first_crashes.len().div_ceil(SECOND_RUNS);
    for (number, (blocks, acknowledged)) in first_crashes.into_iter().enumerate() {
        if number % spacing > 0 {
            check(blocks, &states[acknowledged..]).await;
            continue;
        }
        // Some crashes are followed by another: in the opening, or in the transactions after it.
        let (events, later_states) = run(blocks.clone(), 6, random.split("second", number as u64)).await;
        assert!(states[acknowledged..].contains(&later_states[0]));
        for (blocks, acknowledged) in crashes(blocks, &events, &mut random) {
            check(blocks, &later_states[acknowledged..]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_index_on_full_disks_opens_and_is_read_while_a_transaction_waits_for_space() {
    let mut random = Prng::new(2);
    let (events, mut states) = run(Blocks::new(), 40, random.split("first", 0)).await;
    let (blocks, _) = crashes(Blocks::new(), &events, &mut random).pop().expect("the run has written");
    let before = states.pop().expect("there is a first state");
    let device = Arc::new(Recorder { blocks: Mutex::new(blocks.clone()), is_full: true.into(), ..Recorder::default() });
    let index = Index::open(Arc::clone(&device) as Arc<dyn Device>, CONFIG).await.expect("it opens without a write");

    let view = index.latest_view();
    let mut transaction = Transaction::new(&view);
    transaction.put(Bytes::from("new key"), Bytes::from("value"));
    let ticket = index.commit(transaction.finish()).expect("there is room");
    let using = async {
        index.confirm().await;
        assert!(content(&index) == before, "a read must show exactly what is durable");
        device.is_full.store(false, Ordering::Relaxed);
        index.wait_for_ticket(ticket).await;
        device.note(|_| Event::Acknowledged(1));
    };
    tokio::select! {
        // The read comes first, so that it counts on the write of the transaction.
        biased;
        () = using => {}
        Err(error) = index.run() => panic!("{error}"),
    }

    let mut after = before.clone();
    after.insert("new key".into(), "value".into());
    let states = [before, after];
    let events = device.events.lock().expect("no test has panicked").clone();
    for (blocks, acknowledged) in crashes(blocks, &events, &mut random) {
        check(blocks, &states[acknowledged..]).await;
    }
}

/// For this, the file of redb becomes longer than the volume.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_tree_can_use_more_than_half_of_its_volume() {
    const ROWS: usize = 512;
    let limits = Limits { checkpoint_bytes: 1 << 20, transaction_bytes_max: 1 << 20, ..CONFIG.limits };
    let (device, config) = (Arc::new(Recorder::default()), Config { ring_bytes: 6 << 20, limits, ..CONFIG });
    let row = |number: usize| (Bytes::from(format!("key {number}")), Bytes::from(vec![number as u8; 60_000]));
    let index = Index::open(Arc::clone(&device) as Arc<dyn Device>, config).await.expect("the index opens");
    let filling = async {
        for (key, value) in (0..ROWS).map(row) {
            index.wait_for_room().await;
            let view = index.latest_view();
            let mut transaction = Transaction::new(&view);
            transaction.put(key, value);
            index.wait_for_ticket(index.commit(transaction.finish()).expect("there is room")).await;
        }
    };
    tokio::select! {
        () = filling => {}
        Err(error) = index.run() => panic!("{error}"),
    }
    let blocks = Mutex::new(device.blocks.lock().expect("no test has panicked").clone());
    let successor =
        Index::open(Arc::new(Recorder { blocks, ..Recorder::default() }), config).await.expect("it opens again");
    assert!(content(&successor) == (0..ROWS).map(row).collect(), "the rows differ");
}
