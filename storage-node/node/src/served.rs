//! [`Served`]: a disk together with its shard. The thread that has it moves the shard's operations and their results
//! between the two.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use holdfast_storage_node_shard::{Effects, Event, ScrubOptions, SetBack, Shard, ShardOptions};
use holdfast_types::id::{ClusterId, DiskId};
use holdfast_types::memory::recycle;
use holdfast_types::time::Timestamp;

use crate::config::Config;
use crate::control::{DiskState, DiskView};
use crate::disk::Disk;
use crate::{clock, random_bytes};

/// How long a stopping node waits for other nodes to lead what it led. This is several times what a healthy quorum
/// needs; without a quorum a longer wait would not help.
pub(crate) const HAND_OVER_WITHIN: Duration = Duration::from_secs(1);

pub(crate) struct Served {
    /// Counts the disks in the order of the configuration.
    pub(crate) index: usize,
    /// Distinguishes the disk from the others that this node uses.
    pub(crate) number: u8,
    pub(crate) disk: Disk,
    /// The disk that was last used at this path, if the node has several disks.
    pub(crate) former: Option<DiskId>,
    /// `None` until the disk belongs to a cluster, and if it is not usable.
    shard: Option<Shard>,
}

impl Served {
    pub(crate) fn new(index: usize, number: u8, disk: Disk, former: Option<DiskId>) -> Served {
        Served { index, number, disk, former, shard: None }
    }

    pub(crate) fn view(&self) -> DiskView {
        self.disk.view(self.number, self.former)
    }

    pub(crate) fn shard(&self) -> Option<&Shard> {
        self.shard.as_ref()
    }

    /// Formats the disk if it is empty.
    pub(crate) fn maybe_format(&mut self, cluster: ClusterId) -> Result<()> {
        let DiskState::Empty = self.disk.state() else { return Ok(()) };
        let disk = DiskId::from_bytes(random_bytes()?).context("the random identifier is all zeroes")?;
        self.disk.format(cluster, self.number, disk)
    }

    /// Formats the disk if it is empty, then opens its shard if it is usable. Blocks until recovery has finished.
    pub(crate) fn open_shard(&mut self, config: &Config, cluster: ClusterId) -> Result<()> {
        self.maybe_format(cluster)?;
        let mut options = ShardOptions::new(u128::from_le_bytes(random_bytes()?));
        options.scrub = ScrubOptions::every(config.scrub_every);
        options.version = config.protocol_version();
        options.trusts_disk = config.trust_disk;
        // A clock before 1970 is not set: 0 means that the time is unknown.
        options.started = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |now| now.as_secs());
        self.shard = self.disk.open_shard(options, clock::now())?;
        let Some(shard) = &self.shard else { return Ok(()) };
        let damaged = shard.report().log_damage.groups;
        if damaged > 0 {
            tracing::warn!(
                disk = %shard.superblock().disk,
                damaged,
                "the log was damaged: replicas on this disk do not vote until they have caught up with a leader"
            );
        }
        Ok(())
    }

    /// What the disk has completed, as events for the shard.
    pub(crate) fn completions(&mut self) -> impl Iterator<Item = Event> {
        self.disk.take_completions().map(|(id, result)| Event::Device { id, result })
    }

    /// Lets the shard process the events, and replaces `effects`. The caller then submits their disk operations. `now` was
    /// sampled after the last event.
    pub(crate) fn step(&mut self, events: &mut Vec<Event>, now: Timestamp, effects: &mut Effects) {
        let shard = self.shard.as_mut().expect("only a disk with a shard is served");
        events.extend(self.disk.poll_gone(now).map(|reason| Event::DeviceGone { reason }));
        shard.step_into(events.drain(..), now, effects);
        recycle(events);
        for (group, dropped) in effects.dropped_tails.drain(..) {
            tracing::warn!(
                %group,
                after = dropped.after.0,
                unheard_replicas = ?dropped.unheard,
                "the log was truncated: its last write before a crash was torn or spoiled, and no replica that voted has it"
            );
        }
        if let Some(SetBack { noticed_by, .. }) = effects.set_back {
            tracing::error!(
                disk = %shard.superblock().disk,
                %noticed_by,
                "the disk was rolled back to an older state: another node remembers more of it than it has; its replicas \
                 do not vote and are rebuilt"
            );
        }
    }

    /// Waits for the operations in flight, then records the clean shutdown on the disk.
    pub(crate) fn close(self) -> Result<()> {
        self.disk.close(self.shard)
    }
}
