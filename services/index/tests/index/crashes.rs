//! Crashes of an index: after every write, with every subset of the writes that are then in flight.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt as _;
use holdfast_service_journal::Transaction;
use holdfast_testkit_random::Prng;

use crate::holder::{Map, content, open};
use crate::recorder::{Blocks, Event, Recorder};

const TREE_BYTES: u64 = 54 << 20;
/// With more writes in flight, as many subsets are drawn at random as these have.
const EXHAUSTIVE_WRITES_MAX: usize = 4;
/// How many crashes are followed by another run. Each adds up to some hundred openings of two milliseconds.
const SECOND_RUNS: usize = 8;

/// Opens the blocks and commits transactions. Returns what the device saw, and the state after each, from the opening on.
async fn run(blocks: Blocks, transactions: usize, random: Prng) -> (Vec<Event>, Vec<Map>) {
    let device = Recorder::new(blocks, TREE_BYTES);
    let index = open(&device).await;
    let states = Mutex::new(vec![content(&index)]);
    let index = &index;
    let states_so_far = &states;
    let recorder = &device;
    let random = &random;
    let commit = |number: usize| async move {
        loop {
            let view = index.latest_view();
            let mut random = random.split("transaction", number as u64);
            let mut transaction = Transaction::new(&view);
            let mut state = states_so_far.lock().expect("no test has panicked").last().cloned().unwrap_or_default();
            for _ in 0..random.between(1, 3) {
                let key = Bytes::from(format!("key {}", random.below(200)));
                let length = *random.pick(&[0, 20, 300, 15_000]);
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
        Err(error) = index.run(|| false) => panic!("{error}"),
    }
    let states = states.into_inner().expect("no test has panicked");
    assert!(states.last() == Some(&content(index)), "the view differs from the model");
    let events = device.events.lock().clone();
    (events, states)
}

/// What crashes can leave, each with the first state that it may show. They come after one in `spacing` events.
pub fn crashes(mut blocks: Blocks, events: &[Event], random: &mut Prng, spacing: usize) -> Vec<(Blocks, usize)> {
    let mut in_flight = BTreeMap::new();
    let mut acknowledged = 0;
    let mut crashes = Vec::new();
    for (place, event) in events.iter().enumerate() {
        match event {
            Event::Sent(number, change) => drop(in_flight.insert(number, change)),
            Event::Done(number) => in_flight.remove(number).expect("it was sent").apply(&mut blocks),
            Event::Acknowledged(state) => {
                acknowledged = acknowledged.max(*state);
                crashes.push((blocks.clone(), acknowledged));
            }
        }
        if place % spacing > 0 {
            continue;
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
    assert!(
        events.iter().filter(|event| event.commits_tree()).count() > 15,
        "the run has too few checkpoints and merges"
    );
    let first_crashes = crashes(Blocks::new(), &events, &mut random, 1);
    let spacing = first_crashes.len().div_ceil(SECOND_RUNS);
    for (number, (blocks, acknowledged)) in first_crashes.into_iter().enumerate() {
        if number % spacing > 0 {
            check(blocks, &states[acknowledged..]).await;
            continue;
        }
        // Some crashes are followed by another: in the opening, or in the transactions after it.
        let (events, later_states) = run(blocks.clone(), 6, random.split("second", number as u64)).await;
        assert!(states[acknowledged..].contains(&later_states[0]));
        for (blocks, acknowledged) in crashes(blocks, &events, &mut random, 1) {
            check(blocks, &later_states[acknowledged..]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_index_on_full_disks_opens_and_is_read_while_a_transaction_waits_for_space() {
    let mut random = Prng::new(2);
    let (events, mut states) = run(Blocks::new(), 40, random.split("first", 0)).await;
    let (blocks, _) = crashes(Blocks::new(), &events, &mut random, 1).pop().expect("the run has written");
    let before = states.pop().expect("there is a first state");
    let device = Recorder::new(blocks.clone(), TREE_BYTES);
    device.is_full.store(true, Ordering::Relaxed);
    let index = open(&device).await;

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
        Err(error) = index.run(|| false) => panic!("{error}"),
    }

    let mut after = before.clone();
    after.insert("new key".into(), "value".into());
    let states = [before, after];
    let events = device.events.lock().clone();
    for (blocks, acknowledged) in crashes(blocks, &events, &mut random, 1) {
        check(blocks, &states[acknowledged..]).await;
    }
}
