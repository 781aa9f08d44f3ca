//! Questions to several parts.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use holdfast_table_engine::report::GetReport;
use holdfast_table_engine::{Call, Channel, Refusal, Reply, Report};
use tokio::time::{Instant, sleep, timeout};

use crate::holders::{Holders, ask_once};

/// Longer than a takeover.
const ANSWER_WITHIN: Duration = Duration::from_millis(1500);
const DELIVERED_WITHIN: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

/// The answer of each of the first parts, unless it is silent or refuses.
pub(crate) async fn ask_each<C: Call>(holders: &dyn Holders, parts: u8, call: &C) -> Vec<Option<C::Answer>> {
    join_all((0..parts).map(|part| ask_briefly(holders, part, call))).await
}

pub(crate) async fn ask_briefly<C: Call>(holders: &dyn Holders, part: u8, call: &C) -> Option<C::Answer> {
    timeout(ANSWER_WITHIN, ask_once(holders, part, call.clone())).await.ok()?.ok()
}

/// Waits until the messages that these parts have now are applied.
pub(crate) async fn wait_for_outboxes(holders: &dyn Holders, parts: u8) -> Reply<()> {
    let of_part = |part| wait_for_delivery(move || ask_once(holders, part, GetReport), |_, channel| channel.written);
    try_join_all((0..parts).map(of_part)).await.map(drop)
}

/// `last_message` chooses from the first report of the sender what each receiver has to acknowledge.
pub(crate) async fn wait_for_delivery<F: Future<Output = Reply<Report>>>(
    report_of_sender: impl Fn() -> F,
    last_message: impl Fn(u8, Channel) -> u64,
) -> Reply<()> {
    let deadline = Instant::now() + DELIVERED_WITHIN;
    let mut report = report_of_sender().await?;
    for (receiver, channel) in report.channels.clone() {
        while report.channel(receiver).acknowledged < last_message(receiver, channel) {
            if Instant::now() >= deadline {
                return Err(Refusal::AwaitsPart(receiver));
            }
            sleep(PAUSE).await;
            report = report_of_sender().await?;
        }
    }
    Ok(())
}
