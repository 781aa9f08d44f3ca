//! Shows how far long work is: with a bar on a terminal, and with plain lines elsewhere.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_types::units::{format_age, format_size};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep};

const DRAW_INTERVAL: Duration = Duration::from_millis(200);
/// The wait for the first line. It doubles, so that a log of hours stays short.
const LINE_INTERVAL_MIN: Duration = Duration::from_secs(2);
const LINE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Awaits `work`, which raises `done_bytes` to about `total_bytes`.
pub async fn show<T>(action: &str, done_bytes: &AtomicU64, total_bytes: u64, work: impl Future<Output = T>) -> T {
    let report = async {
        let is_terminal = std::io::stderr().is_terminal();
        // It is cleared when it is dropped.
        let bar = if is_terminal { ProgressBar::new(total_bytes) } else { ProgressBar::hidden() };
        bar.set_length(total_bytes);
        bar.set_style(ProgressStyle::with_template("{prefix} {wide_bar} {msg}").expect("the template is valid"));
        bar.set_prefix(action.to_owned());
        let (mut line_at, mut interval) = (Instant::now() + LINE_INTERVAL_MIN, LINE_INTERVAL_MIN);
        loop {
            sleep(DRAW_INTERVAL).await;
            bar.set_position(done_bytes.load(Ordering::Relaxed).min(total_bytes));
            let figures = figures(bar.position(), total_bytes, bar.per_sec() as u64);
            if is_terminal {
                bar.set_message(figures);
            } else if Instant::now() >= line_at {
                // The work goes on if nobody reads this.
                _ = writeln!(std::io::stderr(), "{action}: {figures}");
                interval = LINE_INTERVAL_MAX.min(2 * interval);
                line_at = Instant::now() + interval;
            }
        }
    };
    tokio::select! {
        result = work => result,
        never = report => never,
    }
}

fn figures(done: u64, total: u64, per_second: u64) -> String {
    let amount = format!("{} of {}", format_size(done), format_size(total));
    match (total - done).checked_div(per_second) {
        Some(left) => {
            format!("{amount}, {}/s, {} left", format_size(per_second), format_age(Duration::from_secs(left)))
        }
        None => amount,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_shown_once_there_is_a_rate() {
        assert_eq!(figures(1 << 30, 4 << 30, 16 << 20), "1GiB of 4GiB, 16MiB/s, 3m left");
        assert_eq!(figures(0, 4 << 30, 0), "0B of 4GiB");
    }
}
