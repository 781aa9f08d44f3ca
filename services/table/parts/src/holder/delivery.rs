//! Brings the messages of one outbox to their receiver.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_table_engine::channels::{Batch, Deliver, ReadOutbox};
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::{Call, Error, Refusal, Reply};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::HeldPart;
use crate::bugs;
use crate::holders::ask_once;
use crate::storage::Storage;

/// The pause after a failure is a tenth of the time since the last success, within these.
const PAUSES: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(500);
const FULL_RECEIVER_ASKED_EVERY: Duration = Duration::from_millis(500);
/// Longer than a takeover.
const SILENT_AFTER: Duration = Duration::from_secs(2);
const FAILURE_LOGGED_EVERY: Duration = Duration::from_secs(30);

/// The way to one receiver.
struct Link {
    receiver: u8,
    /// See [`Deliver::opening`].
    opening: Option<u64>,
    last_progress: Instant,
}

impl<S: Storage> HeldPart<S> {
    pub(super) async fn deliver_to(self: Arc<Self>, receiver: u8) -> ! {
        let mut link = Link { receiver, opening: None, last_progress: Instant::now() };
        loop {
            self.has_messages[usize::from(receiver)].notified().await;
            link.last_progress = Instant::now();
            let mut logged_at = link.last_progress;
            while let Err(refusal) = self.empty_outbox(&mut link).await {
                link.opening = None;
                if logged_at.max(link.last_progress).elapsed() >= FAILURE_LOGGED_EVERY {
                    logged_at = Instant::now();
                    tracing::warn!(receiver, "cannot deliver the messages of a part: {}", Error::from(refusal));
                }
                sleep((link.last_progress.elapsed() / 10).clamp(PAUSES.start, PAUSES.end)).await;
            }
        }
    }

    async fn empty_outbox(&self, link: &mut Link) -> Reply<()> {
        let receiver = link.receiver;
        let opening = match link.opening {
            Some(opening) => opening,
            None => self.call_receiver(link, GetReport).await?.opening,
        };
        link.opening = Some(opening);
        let mut batch = self.read_outbox(ReadOutbox { receiver, receipt: None }).await?;
        while !batch.channel.is_idle() {
            let channel = batch.channel;
            let receipt = self.call_receiver(link, Deliver { opening, batch }).await?;
            if channel.acknowledged == channel.written {
                if receipt.is_full {
                    let _ =
                        timeout(FULL_RECEIVER_ASKED_EVERY, self.has_messages[usize::from(receiver)].notified()).await;
                }
            } else if receipt.applied == channel.acknowledged {
                // The receiver waits for the catalogue.
                return Err(Refusal::AwaitsPart(receiver));
            }
            self.on_progress(link);
            batch = self.read_outbox(ReadOutbox { receiver, receipt: Some(receipt) }).await?;
        }
        self.on_progress(link);
        Ok(())
    }

    async fn call_receiver<C: Call>(&self, link: &Link, call: C) -> Reply<C::Answer> {
        let mut calling = std::pin::pin!(ask_once(&*self.holders, link.receiver, call));
        tokio::select! {
            biased;
            () = sleep_until(link.last_progress + SILENT_AFTER) => {}
            reply = &mut calling => return reply,
        }
        self.silent_parts.fetch_or(1 << link.receiver, Ordering::Relaxed);
        calling.await
    }

    fn on_progress(&self, link: &mut Link) {
        link.last_progress = Instant::now();
        self.silent_parts.fetch_and(!(1 << link.receiver), Ordering::Relaxed);
    }

    async fn read_outbox(&self, call: ReadOutbox) -> Reply<Batch> {
        if bugs::TABLES_SENT_BEFORE_DURABLE.is_planted() && call.receipt.is_none() {
            return self.peek(call).await;
        }
        self.ask(call).await
    }
}
