//! [`Checks`]: extends locks, frees space and verifies backups, and remembers what people must hear of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use holdfast_backup_mover::{BackupStore, Depth, Error};
use holdfast_backup_repository::BackupId;
use holdfast_reasons::Reason;
use holdfast_types::id::VolumeId;
use holdfast_wire_api::v1;
use parking_lot::{Mutex, MutexGuard};

use super::convert::Failure;
use crate::process::unix_ms;

/// Restores of a deleted backup have this long to finish.
const GRACE: Duration = Duration::from_hours(24);
const DAMAGED_LISTED_MAX: usize = 100;
const DAY_MS: u64 = 86_400_000;
/// Longer than between two daily checks, so that a lasting problem is reported without a gap.
const WARNING_LASTS: Duration = Duration::from_hours(26);

#[derive(Default)]
pub struct Checks(Mutex<Remembered>);

#[derive(Default)]
struct Remembered {
    /// The day on which all locks of a line were extended. They end at the same time whenever on that day they are set.
    locked_on: BTreeMap<VolumeId, u64>,
    warning: Option<(Instant, String)>,
}

impl Checks {
    /// Remembers problems that fail no job.
    pub fn note(&self, problems: impl IntoIterator<Item: ToString>) {
        for problem in problems.into_iter().map(|problem| problem.to_string()) {
            tracing::error!("{problem}");
            self.remembered().warning = Some((Instant::now(), problem));
        }
    }

    /// The last of these problems, if it is recent.
    pub fn warning(&self) -> Option<String> {
        self.remembered().warning.clone().filter(|(at, _)| at.elapsed() < WARNING_LASTS).map(|(_, warning)| warning)
    }

    /// The failure of a line ends the job only if the whole store fails.
    pub async fn run(
        &self,
        store: &Arc<BackupStore>,
        job: v1::CheckJob,
        is_read_only: bool,
        is_running: impl Fn(BackupId) -> bool + Sync,
    ) -> Result<v1::RunJobResponse, Failure> {
        let depth = match job {
            v1::CheckJob { parts: count @ 1.., part: number, .. } => Depth::Part { number, count },
            v1::CheckJob { read_data: true, .. } => Depth::Data,
            v1::CheckJob { read_data: false, .. } => Depth::Lengths,
        };
        let mut answer = v1::RunJobResponse { done: true, ..Default::default() };
        let lines = store.lines().await?;
        // The locks of all lines come first, because they expire.
        if job.parts == 0 {
            self.note(store.check_keys().await?);
            for line in lines.iter().filter(|_| !is_read_only) {
                if let Err(error) = self.maintain(store, *line, &is_running).await {
                    note_failure(store, *line, error, &mut answer).await?;
                }
            }
        }
        let mut damaged = BTreeSet::new();
        for line in lines {
            match holdfast_backup_mover::verify(store, line, depth, &AtomicU64::new(0)).await {
                Ok(verified) => {
                    answer.backups += verified.backups as u64;
                    answer.stored_bytes += verified.pack_bytes;
                    for damage in verified.damage {
                        tracing::error!(backups = ?damage.backups, "the store has lost data: {}", damage.cause);
                        damaged.extend(damage.backups);
                    }
                }
                Err(error) => note_failure(store, line, error, &mut answer).await?,
            }
        }
        if let Some(problem) = store.check_journals().await?.pop() {
            answer.failure.get_or_insert(Failure::new(Reason::CheckFailed, problem).into());
        }
        answer.damaged_backup_ids = damaged.iter().rev().take(DAMAGED_LISTED_MAX).map(BackupId::to_string).collect();
        Ok(answer)
    }

    async fn maintain(
        &self,
        store: &BackupStore,
        line: VolumeId,
        is_running: &(impl Fn(BackupId) -> bool + Sync),
    ) -> Result<(), Error> {
        let locked = self.lock(store, line).await;
        store.sweep(line, unix_ms(), GRACE).await?;
        for backup in store.cancel_abandoned(line, is_running).await? {
            tracing::warn!(%backup, "cancelled a backup that has written nothing for a week");
        }
        locked
    }

    async fn lock(&self, store: &BackupStore, line: VolumeId) -> Result<(), Error> {
        let now = unix_ms();
        if self.remembered().locked_on.get(&line) != Some(&(now / DAY_MS)) {
            self.note(store.lock(line, None, now).await?.warning());
            self.remembered().locked_on.insert(line, now / DAY_MS);
        }
        Ok(())
    }

    fn remembered(&self) -> MutexGuard<'_, Remembered> {
        self.0.lock()
    }
}

async fn note_failure(
    store: &BackupStore,
    line: VolumeId,
    error: Error,
    answer: &mut v1::RunJobResponse,
) -> Result<(), Error> {
    if !store.answers().await {
        return Err(error);
    }
    let failure = Failure::new(Reason::CheckFailed, anyhow::Error::new(error).context(format!("line {line}")));
    answer.failure.get_or_insert(failure.into());
    Ok(())
}
