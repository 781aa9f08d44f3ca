//! Clients that raise counters by conditional writes, through all endpoints. A counter is an object whose content follows from its
//! value, so every read shows whether it is whole and recent, and every write whether it was the only one of its value.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_testkit_random::Prng;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Reply};

const COUNTERS: usize = 3;
const CLIENTS: usize = 6;
/// Then a client turns to another endpoint.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    pub writes: usize,
    /// Requests whose connection has failed, or was silent.
    pub unanswered: usize,
    /// Answers with a status above 500.
    pub failures: usize,
    /// Between two acknowledged writes.
    pub longest_pause: Duration,
}

struct Run<'a> {
    bucket: &'a str,
    writes: Cell<usize>,
    written_at: Cell<Instant>,
    summary: RefCell<Summary>,
    /// For each counter, the highest value that was read or acknowledged.
    seen: [Cell<u64>; COUNTERS],
    acknowledged: RefCell<BTreeSet<(usize, u64)>>,
}

/// `faults` gets the number of acknowledged writes.
///
/// # Errors
/// An answer contradicts another one, or `faults` fails.
pub async fn check_while(
    client: &Client,
    bucket: &str,
    faults: impl AsyncFnOnce(&Cell<usize>) -> Result<()>,
) -> Result<Summary> {
    let (writes, summary, seen, acknowledged) = Default::default();
    let run = Run { bucket, writes, written_at: Cell::new(Instant::now()), summary, seen, acknowledged };
    tokio::select! {
        failed = try_join_all((0..CLIENTS).map(|number| run.raise(client, number))) => failed.map(drop)?,
        ended = faults(&run.writes) => ended?,
    }
    Ok(Summary { writes: run.writes.get(), ..run.summary.take() })
}

impl Run<'_> {
    /// It ends only with a contradiction.
    async fn raise(&self, all: &Client, number: usize) -> Result<()> {
        let (counter, mut endpoint) = (number % COUNTERS, number / 2);
        loop {
            if !self.raise_once(&all.at(endpoint), counter, number as u8).await? {
                endpoint += 1;
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Returns whether the endpoint has answered.
    async fn raise_once(&self, client: &Client, counter: usize, writer: u8) -> Result<bool> {
        let (path, at_least) = (format!("/{}/counter-{counter}", self.bucket), self.seen[counter].get());
        let Some(found) = self.answer(client.send(&format!("GET {path}"), &[], "")).await else { return Ok(false) };
        let (value, etag) = if found.code() == "NoSuchKey" { (0, None) } else { value_of(found.success()?)? };
        ensure!(value >= at_least, "counter {counter} has {value} after it had {at_least}");
        self.seen[counter].update(|seen| seen.max(value));

        let condition = etag.as_deref().map_or(("if-none-match", "*"), |etag| ("if-match", etag));
        let Some(put) =
            self.answer(client.send(&format!("PUT {path}"), &[condition], content(value + 1, writer))).await
        else {
            return Ok(false);
        };
        if put.code() != "PreconditionFailed" {
            put.success()?;
            ensure!(
                self.acknowledged.borrow_mut().insert((counter, value)),
                "two writers have raised counter {counter} from {value}"
            );
            self.seen[counter].update(|seen| seen.max(value + 1));
            self.writes.update(|writes| writes + 1);
            let mut summary = self.summary.borrow_mut();
            summary.longest_pause = summary.longest_pause.max(self.written_at.replace(Instant::now()).elapsed());
        }
        Ok(true)
    }

    async fn answer(&self, request: impl Future<Output = Result<Reply>>) -> Option<Reply> {
        match timeout(ANSWER_WITHIN, request).await {
            Ok(Ok(reply)) if reply.status <= 500 => return Some(reply),
            Ok(Ok(_)) => self.summary.borrow_mut().failures += 1,
            _ => self.summary.borrow_mut().unanswered += 1,
        }
        None
    }
}

/// Now and then it has several pieces.
fn content(value: u64, writer: u8) -> Vec<u8> {
    let mut random = Prng::new(value << 8 | u64::from(writer));
    let length = random.index(if value % 16 == 15 { 3 << 20 } else { 9000 });
    [&value.to_le_bytes()[..], &[writer], &random.bytes(length)].concat()
}

/// With the ETag.
fn value_of(reply: Reply) -> Result<(u64, Option<String>)> {
    let [value @ .., writer] = *reply.body.first_chunk::<9>().context("a counter is too short")?;
    let value = u64::from_le_bytes(value);
    ensure!(reply.body == content(value, writer), "a counter with the value {value} has other bytes than were written");
    Ok((value, Some(reply.header("etag"))))
}
