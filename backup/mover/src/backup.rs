//! Makes one backup: plans each page of the map, reads and compares its slots, packs those that differ, and commits.

mod packer;
mod plan;
mod resume;
mod slots;
mod writer;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_backup_format::{Manifest, Summary};
use holdfast_backup_repository::{BackupId, Commit};
use holdfast_types::id::VolumeId;

use self::plan::{Pass, Planner, Stop};
use self::resume::Resumed;
use self::writer::Writer;
use crate::error::joined;
use crate::pace::Pace;
use crate::snapshot::{PAGE, SLOT};
use crate::store::REQUESTS_MAX;
use crate::{BackupStore, Error, Snapshot};

/// Slots (8 MiB) and reads that are under way or wait to be packed.
const SLOTS_MAX: usize = 128;
const READS_MAX: usize = 32;

/// One attempt to make a backup. All attempts of a backup must read the same snapshot.
pub struct Run<S> {
    pub line: VolumeId,
    pub backup: BackupId,
    /// An older backup of the line, with which this one shares the slots that are equal. Any one is correct.
    pub parent: Option<BackupId>,
    /// Whether an earlier attempt may have left packs.
    pub is_resumed: bool,
    pub summary: Summary,
    pub snapshot: Arc<S>,
    /// Bytes per second from the snapshot, on average.
    pub read_limit: Option<NonZeroU64>,
    /// Is set to the offset below which the snapshot was read.
    pub done_bytes: Arc<AtomicU64>,
}

/// What one attempt did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    pub read_bytes: u64,
    pub sent_bytes: u64,
    /// The whole snapshot was read, not only what has changed.
    pub read_all: bool,
    /// A slot had changed although the snapshot did not list it. The backup is correct, but former ones may not be.
    pub found_unlisted_change: bool,
}

/// Returns the manifest that was committed, which is that of another attempt if that one was faster.
pub async fn back_up<S: Snapshot>(store: &Arc<BackupStore>, run: Run<S>) -> Result<(Manifest, Copied), Error> {
    let line = store.line(run.line);
    store.fill_reserve().await;
    let parent = match line.begin(run.backup, run.parent).await {
        Err(error) if error.is_damage() => {
            tracing::warn!("{error}; the backup copies everything");
            None
        }
        begun => begun?.zip(run.parent),
    };
    let parent = parent.and_then(|(content, parent)| {
        let decoded = store.decode(run.line, parent, &content);
        decoded.inspect_err(|error| tracing::warn!("{error}; the backup copies everything")).ok()
    });
    let mut copied = Copied::default();
    let mut may_skip = parent.as_ref().is_some_and(|parent| run.snapshot.has_base(&parent.summary.snapshot_id));
    let mut is_resumed = run.is_resumed;
    let manifest = loop {
        let pass = Pass::new(run.line, &run.summary, parent.as_ref(), line.damaged().await?, may_skip);
        copied.read_all = pass.base.is_none();
        match copy(store, &run, &pass, is_resumed, &mut copied).await {
            Ok(manifest) => break manifest,
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::ParentDamaged) => {}
            Err(Stop::UnlistedChange { slot }) => {
                tracing::error!(
                    volume = run.summary.volume_name,
                    slot,
                    "change tracking missed a change, so former backups may be wrong; this one compares all data"
                );
                copied.found_unlisted_change = true;
            }
        }
        assert!(may_skip, "a pass that reads everything trusts nothing");
        (may_skip, is_resumed) = (false, true);
    };
    drop(parent);
    let content = manifest.encode(&store.key, &line.manifest_key(run.backup));
    drop(manifest);
    copied.sent_bytes += content.len() as u64;
    match line.commit(run.backup, content.into()).await? {
        Commit::Done(content) => Ok((store.decode(run.line, run.backup, &content)?, copied)),
        Commit::Cancelled => Err(Error::Cancelled { backup: run.backup }),
    }
}

/// Returns the manifest, once all its packs are in the store.
async fn copy<S: Snapshot>(
    store: &Arc<BackupStore>,
    run: &Run<S>,
    pass: &Pass<'_>,
    is_resumed: bool,
    copied: &mut Copied,
) -> Result<Manifest, Stop> {
    let mut own = if is_resumed { store.line(run.line).packs().await? } else { Default::default() };
    own.retain(|pack, _| pack.run == run.backup && !pass.damaged.contains(pack));
    let planner = Planner::new(pass, &*run.snapshot, Resumed::new(store, run.line, &own));
    let mut writer = Writer::new(store, pass, run.backup, own);
    let (pace, per_read) = (Arc::new(Pace::new(run.read_limit)), slots::per_read(run.read_limit));

    let pages =
        stream::try_unfold(planner, |mut planner| async move { Ok(planner.next().await?.map(|page| (page, planner))) });
    // Without the box, the compiler cannot prove that a future with these closures is `Send`.
    let mut reads = pages
        .map_ok(|page| pass.with_parent(store, page))
        .try_buffered(REQUESTS_MAX)
        .map_ok(|page| stream::iter(slots::reads(page, per_read)).map(Ok::<_, Stop>))
        .try_flatten()
        .map_ok(|read| {
            let task = tokio::spawn(read.run(Arc::clone(store), Arc::clone(&run.snapshot), Arc::clone(&pace)));
            async { joined(task.await).await }
        })
        .try_buffered(READS_MAX.min(SLOTS_MAX / per_read))
        .boxed();
    while let Some(read) = reads.try_next().await? {
        copied.read_bytes += read.bytes;
        let offset = read.slots.first().map_or(u64::from(read.page.number) * PAGE, |(slot, _)| u64::from(*slot) * SLOT);
        run.done_bytes.store(offset, Ordering::Relaxed);
        writer.add(read).await?;
    }
    let (manifest, sent_bytes) = writer.finish().await?;
    copied.sent_bytes += sent_bytes;
    Ok(manifest)
}
