//! Runs the workload of a client beside the steps of a case.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{Either, try_select};
use tokio::time::timeout;

/// Runs a workload beside some steps, and returns its result. The steps have time limits of their own, so `limit` begins
/// when they have ended.
pub async fn run_beside<T>(
    workload: impl Future<Output = Result<T>>,
    steps: impl Future<Output = Result<()>>,
    limit: Duration,
) -> Result<T> {
    match try_select(pin!(workload), pin!(steps)).await {
        Ok(Either::Left((result, steps))) => steps.await.map(|()| result),
        Ok(Either::Right(((), workload))) => timeout(limit, workload)
            .await
            .with_context(|| format!("the workload still runs {limit:?} after the last step"))?,
        Err(Either::Left((error, _)) | Either::Right((error, _))) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use anyhow::bail;
    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    async fn succeed_after(time: Duration) -> Result<()> {
        sleep(time).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_of_the_steps_does_not_count_for_the_workload() {
        run_beside(succeed_after(5 * LIMIT + LIMIT / 2), succeed_after(5 * LIMIT), LIMIT).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_workload_that_does_not_end_after_the_steps_fails() {
        let error = run_beside(succeed_after(7 * LIMIT), succeed_after(5 * LIMIT), LIMIT).await.unwrap_err();
        assert_eq!(error.to_string(), "the workload still runs 10s after the last step");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_on_one_side_does_not_wait_for_the_other() {
        let fail = async || -> Result<()> { bail!("a write is lost") };
        assert_eq!(run_beside(fail(), pending(), LIMIT).await.unwrap_err().to_string(), "a write is lost");
        assert_eq!(
            run_beside(pending::<Result<()>>(), fail(), LIMIT).await.unwrap_err().to_string(),
            "a write is lost"
        );
    }
}
