//! The node's metrics: its disks, replicas and rebuilds, as the data thread reports them at the time of the scrape.

use std::sync::Arc;
use std::time::Instant;

use holdfast_storage_node_replica::rebuild::RebuildPhase;
use holdfast_storage_node_shard::{ShardReport, VolumeReport};
use holdfast_types::block::Latencies;
use holdfast_types::id::NodeId;
use holdfast_wire_api::http::{Distribution, Labels, Page, Source};

use super::reports::NodeReport;
use super::services::Services;
use crate::control::{Call, DiskState, DiskView};
use crate::disks::identify;

pub(crate) struct NodeSource(pub(crate) Arc<Services>);

impl Source for NodeSource {
    /// Healthy while the data thread answers or formats the disks. A restart would repair neither a failed disk nor
    /// missing peers.
    async fn health(&self) -> Result<(), String> {
        if self.0.control.is_formatting() {
            return Ok(());
        }
        self.0.call(Call::Ping).await.map(drop).map_err(|status| status.message().to_owned())
    }

    async fn metrics(&self) -> Page {
        let (disks, report) = (self.0.disks().await.unwrap_or_default(), self.0.report().await.ok());
        let (name, node) = (&self.0.config.name, self.0.node);
        let report = report.filter(|report| !report.disks.is_empty());
        let mut page = page(name, node, self.0.started, &disks, report.as_ref());
        let mut unserved = report.as_ref().map(NodeReport::volumes).unwrap_or_default();
        unserved.retain(|volume| self.0.pools.unserved(volume).is_some());
        pools(&mut page, &unserved, self.0.pools.take_overs());
        page
    }
}

fn page(name: &str, node: NodeId, started: Instant, disks: &[DiskView], report: Option<&NodeReport>) -> Page {
    let mut page = Page::new();
    self::node(&mut page, name, started, disks);
    if let Some(report) = report {
        let of_disk = |disk: &ShardReport| disk_labels(disks.len(), &disk.disk.to_string());
        self::disks(&mut page, &report.disks.iter().map(|disk| (of_disk(disk), disk)).collect::<Vec<_>>());
        let volumes = report.volumes();
        replica_series(&mut page, &volumes);
        rebuilds(&mut page, &volumes);
        plane(&mut page, node, report);
    }
    page
}

fn pools(page: &mut Page, unserved: &[&VolumeReport], take_overs: u64) {
    let unserved = unserved.iter().map(|volume| (of(volume), 1.0));
    page.gauge(
        "holdfast_volume_unserved",
        "1 for each volume of a service that this node leads and that no server serves",
        unserved,
    );
    page.counter(
        "holdfast_node_take_overs",
        "Volumes of services that this node has attached to a server in place of another one",
        [(Labels::new(), take_overs)],
    );
}

/// The series of a disk have its identifier only if the node has several disks.
fn disk_labels(count: usize, disk: &str) -> Labels {
    if count > 1 { vec![("disk", disk.to_owned())] } else { Labels::new() }
}

fn one(value: f64) -> [(Labels, f64); 1] {
    [(Labels::new(), value)]
}

fn truth(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn node(page: &mut Page, name: &str, started: Instant, disks: &[DiskView]) {
    let build = vec![("node", name.to_owned()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
    page.gauge(
        "holdfast_node_build_info",
        "Name and version of the storage node; the value is always 1",
        [(build, 1.0)],
    );
    page.gauge("holdfast_node_uptime_seconds", "Time since the process started", one(started.elapsed().as_secs_f64()));
    let each = |is: fn(&DiskState) -> bool| -> Vec<(Labels, f64)> {
        disks.iter().map(|disk| (of_view(disks.len(), disk), truth(is(&disk.state)))).collect()
    };
    let usable = each(|state| matches!(state, DiskState::Formatted(_)));
    page.gauge("holdfast_disk_usable", "Whether the disk is formatted and in use", usable);
    let failed = each(|state| matches!(state, DiskState::Failed(_)));
    page.gauge("holdfast_disk_failed", "Whether the disk has failed and is out of use permanently", failed);
    let flushes = disks.iter().map(|disk| {
        let bounds = Latencies::bounds().map(|bound| bound.map_or(f64::INFINITY, |bound| bound.as_secs_f64()));
        let buckets = bounds.zip(disk.flushes.counts().iter().copied()).collect();
        (of_view(disks.len(), disk), Distribution { sum: disk.flushes.sum().as_secs_f64(), buckets })
    });
    page.histogram(
        "holdfast_disk_flush_duration_seconds",
        "Time from a durable write or a flush until the disk completed it",
        flushes,
    );
}

fn of_view(count: usize, disk: &DiskView) -> Labels {
    let name = identify(disk).map_or_else(|| format!("number {}", disk.number), |disk| disk.to_string());
    disk_labels(count, &name)
}

/// The disks that are in use, with their labels.
fn disks(page: &mut Page, disks: &[(Labels, &ShardReport)]) {
    let gauge = |value: fn(&ShardReport) -> f64| -> Vec<(Labels, f64)> {
        disks.iter().map(|(labels, report)| (labels.clone(), value(report))).collect()
    };
    type Gauge = (&'static str, &'static str, fn(&ShardReport) -> f64);
    let gauges: [Gauge; 6] = [
        ("holdfast_disk_capacity_bytes", "Disk space for data", |disk| disk.usage.data_total as f64),
        ("holdfast_disk_used_bytes", "Disk space that volumes and snapshots occupy", |disk| {
            disk.usage.data_used as f64
        }),
        (
            "holdfast_disk_reserved_bytes",
            "Disk space reserved for writes that are only in the write-ahead log yet, and for the indexes of services",
            |disk| disk.usage.data_reserved as f64,
        ),
        ("holdfast_disk_wal_capacity_bytes", "Size of the write-ahead log", |disk| disk.usage.wal_total as f64),
        ("holdfast_disk_wal_used_bytes", "Part of the write-ahead log that is still needed", |disk| {
            disk.usage.wal_used as f64
        }),
        ("holdfast_disk_scrub_bytes", "Bytes read by the current scrub, or by the last one", |disk| {
            disk.scrub.bytes as f64
        }),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help, gauge(value));
    }
    disk_counters(page, disks);
    let stalled = gauge(|disk| disk.stall.map_or(0.0, |stall| stall.duration.as_secs_f64()));
    let help = "For how long the disk has not answered, or has lacked space below it; 0 below ten seconds";
    page.gauge("holdfast_disk_stalled_seconds", help, stalled);
    let running = gauge(|disk| truth(disk.scrub.running));
    page.gauge("holdfast_disk_scrub_running", "Whether a scrub is running", running);
    let ages = disks.iter().filter_map(|(labels, disk)| Some((labels.clone(), disk.scrub.last?.0.as_secs_f64())));
    let ages: Vec<(Labels, f64)> = ages.collect();
    if !ages.is_empty() {
        page.gauge("holdfast_disk_scrub_age_seconds", "Time since the last scrub completed", ages);
    }
    page.gauge(
        "holdfast_disk_following_copies",
        "Replicas that do not vote yet, because their log was damaged",
        gauge(|disk| disk.log_damage.following.len() as f64),
    );
    page.gauge(
        "holdfast_disk_damaged_copies",
        "Replicas of which the disk has no usable data left",
        gauge(|disk| disk.damaged.len() as f64),
    );
}

fn disk_counters(page: &mut Page, disks: &[(Labels, &ShardReport)]) {
    type Counter = (&'static str, &'static str, fn(&ShardReport) -> u64);
    let counters: [Counter; 8] = [
        ("holdfast_disk_corrupt_blocks", "Data blocks that did not match their checksums", |disk| {
            disk.counters.corrupt_blocks
        }),
        ("holdfast_disk_corrupt_pages", "Pages of block maps that did not match their checksums", |disk| {
            disk.counters.corrupt_pages
        }),
        ("holdfast_disk_corrupt_headers", "Stored states of replicas that did not match their checksums", |disk| {
            disk.counters.corrupt_headers
        }),
        (
            "holdfast_disk_corrupt_log_segments",
            "Segments of the write-ahead log that did not match their checksums",
            |disk| disk.counters.corrupt_log_segments,
        ),
        (
            "holdfast_disk_replaced_log_segments",
            "Corrupt segments of the write-ahead log whose records were written again",
            |disk| disk.counters.replaced_log_segments,
        ),
        ("holdfast_disk_read_errors", "Reads that the disk failed", |disk| disk.counters.read_errors),
        (
            "holdfast_disk_repaired_blocks",
            "Corrupt data blocks that were replaced by those of other replicas",
            |disk| disk.counters.repaired_blocks,
        ),
        ("holdfast_disk_scrubs", "Completed scrubs; each reads everything on the disk to find damage", |disk| {
            disk.scrub.passes
        }),
    ];
    for (name, help, value) in counters {
        page.counter(name, help, disks.iter().map(|(labels, report)| (labels.clone(), value(report))));
    }
}

/// One series for each volume replica on this node.
fn replica_series(page: &mut Page, volumes: &[&VolumeReport]) {
    let each = |value: &dyn Fn(&VolumeReport) -> f64| -> Vec<(Labels, f64)> {
        volumes.iter().map(|volume| (of(volume), value(volume))).collect()
    };
    type Gauge = (&'static str, &'static str, fn(&VolumeReport) -> f64);
    let gauges: [Gauge; 13] = [
        (
            "holdfast_replica_slow_voters",
            "For a leader: the replicas that make writes durable much later than the fastest one",
            |v| v.slow.len() as f64,
        ),
        ("holdfast_replica_leads", "Whether the replica leads its volume and serves requests", |v| {
            truth(v.replica.serving)
        }),
        (
            "holdfast_replica_votes",
            "Whether the replica votes; new replicas and those with a damaged log do not",
            |v| truth(v.replica.votes && v.replica.may_vote),
        ),
        ("holdfast_replica_has_leader", "Whether the replica knows the leader of its volume", |v| {
            truth(v.replica.leader.is_some())
        }),
        (
            "holdfast_replica_stopped",
            "Whether the replica has stopped; holdfast explain volume shows the reason",
            |v| truth(v.replica.stopped.is_some()),
        ),
        ("holdfast_replica_rebuilding", "Whether the replica is being rebuilt from another one", |v| {
            truth(v.replica.rebuilding)
        }),
        (
            "holdfast_replica_unflushed_entries",
            "Entries of the volume's log that are not durable on the replica yet",
            |v| v.replica.last.0.saturating_sub(v.replica.flushed.0) as f64,
        ),
        ("holdfast_replica_unapplied_entries", "Committed entries that the replica has not applied yet", |v| {
            v.replica.committed.0.saturating_sub(v.replica.applied.0) as f64
        }),
        (
            "holdfast_replica_unchecked_entries",
            "Applied entries that are not in a checkpoint of the replica yet",
            |v| v.replica.applied.0.saturating_sub(v.replica.checkpointed.0) as f64,
        ),
        (
            "holdfast_replica_lost_slots",
            "Slots of 64 KiB with blocks that no replica can read: their data is lost",
            |v| v.repair.lost_slots.len() as f64,
        ),
        (
            "holdfast_replica_repairing_slots",
            "Slots of 64 KiB with corrupt blocks that are being repaired from other replicas",
            |v| v.repair.pending_slots as f64,
        ),
        ("holdfast_replica_size_bytes", "Size of the volume, as the replica knows it", |v| v.size_bytes as f64),
        ("holdfast_replica_attached", "Whether the volume is attached, as the replica knows it", |v| {
            truth(!v.attachments.is_empty())
        }),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help, each(&value));
    }
    // Only a leader knows the state of its followers.
    let peers = volumes.iter().filter(|volume| volume.replica.serving).flat_map(|volume| {
        let last = volume.replica.last.0;
        volume.replica.peers.iter().map(move |(replica, flushed, reachable)| {
            let mut labels = of(volume);
            labels.push(("replica", replica.to_string()));
            (labels, last.saturating_sub(flushed.0), *reachable)
        })
    });
    let peers: Vec<(Labels, u64, bool)> = peers.collect();
    let lag = peers.iter().map(|(labels, lag, _)| (labels.clone(), *lag as f64));
    page.gauge(
        "holdfast_follower_lag_entries",
        "Entries of the volume's log that are not durable on the follower yet",
        lag,
    );
    let reachable = peers.iter().map(|(labels, _, reachable)| (labels.clone(), truth(*reachable)));
    page.gauge("holdfast_follower_reachable", "Whether the follower answers its leader", reachable);
}

fn of(volume: &VolumeReport) -> Labels {
    vec![("volume", volume.volume.to_string())]
}

/// The rebuilds that this node serves: for each follower the present one, or the last one.
fn rebuilds(page: &mut Page, volumes: &[&VolumeReport]) {
    let all = volumes.iter().flat_map(|volume| {
        volume.rebuilds.iter().map(move |(replica, progress)| {
            let mut labels = of(volume);
            labels.push(("replica", replica.to_string()));
            (labels, progress)
        })
    });
    let all: Vec<_> = all.collect();
    let running = all.iter().filter(|(_, progress)| progress.phase != RebuildPhase::Done).count();
    page.gauge(
        "holdfast_rebuilds_running",
        "Rebuilds of replicas on other storage nodes that copy from this one now",
        one(running as f64),
    );
    let copied = all.iter().map(|(labels, progress)| (labels.clone(), progress.bytes_copied as f64));
    page.gauge(
        "holdfast_rebuild_copied_bytes",
        "Bytes sent to the replica by the current rebuild, or by the last one",
        copied,
    );
    let listed = all.iter().map(|(labels, progress)| (labels.clone(), progress.bytes_listed as f64));
    page.gauge(
        "holdfast_rebuild_listed_bytes",
        "Bytes that the rebuild has to copy, as far as it has compared the replicas",
        listed,
    );
}

fn plane(page: &mut Page, node: NodeId, report: &NodeReport) {
    let peers = report.peers(node);
    let peers = |condition: fn(bool, bool) -> bool| {
        let found = peers.values().filter(|(connected, suspected)| condition(*connected, *suspected));
        one(found.count() as f64)
    };
    page.gauge(
        "holdfast_node_peers",
        "Storage nodes that share a volume or the metadata plane with this one",
        peers(|_, _| true),
    );
    let unreachable = peers(|connected, suspected| !connected || suspected);
    page.gauge(
        "holdfast_node_peers_unreachable",
        "Storage nodes among holdfast_node_peers that do not answer",
        unreachable,
    );
    if let Some((metadata, _)) = report.metadata() {
        page.gauge(
            "holdfast_metadata_leads",
            "Whether this storage node leads the metadata plane",
            one(truth(metadata.serving)),
        );
        let applied = metadata.applied.0 as f64;
        page.gauge(
            "holdfast_metadata_applied_entries",
            "Index of the last entry of the metadata plane's log that this storage node has applied",
            one(applied),
        );
        let stopped = truth(metadata.stopped.is_some());
        page.gauge(
            "holdfast_metadata_stopped",
            "Whether the replica of the metadata plane has stopped serving",
            one(stopped),
        );
    }
}

#[cfg(test)]
mod tests;
