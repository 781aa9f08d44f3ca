//! Damage found on disks, in the types of the API, and the reasons that follow from it.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_reasons::Reason;
use holdfast_storage_node_shard::{RepairReport, ShardReport, Stall, VolumeReport};
use holdfast_types::id::DiskId;
use holdfast_types::units::format_age;
use holdfast_types::units::format_size_down;
use holdfast_wire_api::v1;

use super::{convert, quorum};
use crate::config::Config;

const SLOT_BYTES: u64 = 64 << 10;
const BLOCK_BYTES: u64 = 4 << 10;
/// The advice of a node for its disk that does not answer. It does not know what needs the disk.
pub(super) const CHECK_DEVICE: &str = "check the device and its controller, then restart the storage node";

pub(super) fn repair(report: &RepairReport) -> v1::RepairStatus {
    v1::RepairStatus {
        corrupt_slots: report.corrupt_slots,
        repaired_blocks: report.repaired_blocks,
        pending_slots: report.pending_slots,
        lost_slots: report.lost_slots.len() as u64,
        lost_snapshot_slots: report.lost_snapshot_slots,
        first_lost_slot: report.lost_slots.first().copied().unwrap_or(0),
        mismatches: report.mismatches,
        last_from_node_id: report.last.map(|last| last.from.to_string()).unwrap_or_default(),
        last_ago_ns: report.last.map_or(0, |last| nanos(last.ago)),
        last_offset: report.last.map_or(0, |last| last.first_block * BLOCK_BYTES),
    }
}

pub(super) fn contents(report: &VolumeReport) -> Vec<v1::Contents> {
    let contents = report.contents.iter();
    contents.map(|(index, hash)| v1::Contents { log_index: index.0, hash: hash.to_be_bytes().to_vec() }).collect()
}

pub(super) fn disk(report: &ShardReport) -> v1::DiskHealth {
    let (counters, log, scrub) = (report.counters, &report.log_damage, report.scrub);
    v1::DiskHealth {
        corrupt_blocks: counters.corrupt_blocks,
        corrupt_pages: counters.corrupt_pages,
        corrupt_headers: counters.corrupt_headers,
        read_errors: counters.read_errors,
        repaired_blocks: counters.repaired_blocks,
        log_damaged_groups: log.groups,
        log_following_groups: log.following.len() as u64,
        log_whole_ago_ns: log.whole_ago.map_or(0, |ago| nanos(ago).max(1)),
        corrupt_log_segments: counters.corrupt_log_segments,
        replaced_log_segments: counters.replaced_log_segments,
        scrub_running: scrub.running,
        scrub_bytes: scrub.bytes,
        scrub_passes: scrub.passes,
        scrub_last_ago_ns: scrub.last.map_or(0, |(ago, ..)| nanos(ago).max(1)),
    }
}

/// Problems of a disk that works, the most serious first.
pub(super) fn disk_reasons(disk: &str, health: &v1::DiskHealth) -> Vec<v1::Reason> {
    let reason = |code, message, action| convert::reason(code, message, action, format!("disk/{disk}"));
    let mut reasons = Vec::new();
    let (damaged, following) = (health.log_damaged_groups, health.log_following_groups);
    if following > 0 {
        let message = format!(
            "the log was damaged at the start: {following} of {damaged} replicas are incomplete until they \
             have caught up with an elected leader"
        );
        reasons.push(reason(Reason::LogDamaged, message, "start the nodes of the other replicas if they are down"));
    } else if damaged > 0 {
        let message = format!(
            "the log was damaged at the start: {damaged} replicas caught up with their leaders and became complete {}",
            ago(health.log_whole_ago_ns)
        );
        reasons.push(reason(Reason::LogRepaired, message, WATCH));
    }
    let found = health.corrupt_blocks + health.corrupt_pages + health.corrupt_headers;
    if found > 0 {
        let message = format!(
            "{} corrupt blocks, {} corrupt map pages and {} corrupt headers were found since the start, {} blocks were \
             repaired from other replicas",
            health.corrupt_blocks, health.corrupt_pages, health.corrupt_headers, health.repaired_blocks
        );
        reasons.push(reason(Reason::DiskCorrupt, message, WATCH));
    }
    if health.corrupt_log_segments > 0 {
        let message = format!(
            "{} log segments were found corrupt while in use, {} of them were replaced from memory",
            health.corrupt_log_segments, health.replaced_log_segments
        );
        reasons.push(reason(Reason::LogCorrupt, message, WATCH));
    }
    reasons
}

/// A disk in words, for the messages of this module. The first digits of the identifier are those in the name of its
/// StorageDisk object.
pub(super) fn disk_name(node: &str, disk: DiskId, disk_count: usize) -> String {
    if disk_count > 1 { format!("disk {:.8} of {node}", disk.to_string()) } else { format!("the disk of {node}") }
}

/// `subject`: the disk, or a volume with a replica on it.
pub(super) fn stalled(config: &Config, disk: &str, stall: Stall, subject: String) -> v1::Reason {
    let duration = format_age(stall.duration);
    let limit = format_age(config.stalled_after);
    let (cause, action) = if stall.lacks_space {
        ("the storage below it is full", "free space in the file system or thin pool below the disk")
    } else {
        ("it does not answer", CHECK_DEVICE)
    };
    let message = format!(
        "{disk} has been stalled for {duration}: {cause}; after {limit} its replicas move, if another disk \
         has space and the other replicas are a quorum"
    );
    convert::reason(Reason::DiskStalled, message, action, subject)
}

/// Why the replicas of a node are late for the leaders on other nodes.
pub(super) fn slow(node: &str) -> v1::Reason {
    let message = format!("{node} makes writes durable much later than other nodes: its disk or its network is slow");
    let action = format!(
        "check its disk and its network; if it stays slow, add a node, and move the replicas with: holdfast node remove \
         {node}"
    );
    convert::reason(Reason::NodeSlow, message, &action, format!("node/{node}"))
}

/// Why writes take seconds, whether or not other disks are faster.
pub(super) fn slow_flushes(node: &str, disk: &str, report: &ShardReport) -> Option<v1::Reason> {
    let seconds = report.slow_flush?.as_secs_f64();
    let message = format!("{disk} needs {seconds:.1} s for a flush, and each write waits for one");
    Some(v1::Reason { message, ..slow(node) })
}

/// The volumes of which the replicas on this disk have found blocks lost.
pub(super) fn lost_blocks(node: &str, report: &ShardReport) -> Vec<v1::Reason> {
    let mut reasons = Vec::new();
    for volume in &report.volumes {
        let all = repair_reasons(&volume.name, node, &repair(&volume.repair), &BTreeMap::new());
        for reason in all.into_iter().filter(is_loss) {
            reasons.push(v1::Reason { message: format!("volume {}: {}", volume.name, reason.message), ..reason });
        }
    }
    reasons
}

fn is_loss(reason: &v1::Reason) -> bool {
    [Reason::BlocksLost, Reason::SnapshotBlocksLost].map(Reason::code).contains(&reason.code.as_str())
}

/// Least and largest reserve of a disk.
const RESERVE_BYTES: (u64, u64) = (5 << 18, 256 << 20);
/// A disk that is fuller than this needs attention, in percent.
pub(super) const FILLING_PERCENT: u64 = 85;
/// So does a disk that is at least half full and would be full within this time.
const FILLS_WITHIN: Duration = Duration::from_secs(24 * 3600);
const FREE_SPACE: &str = "delete snapshots or volumes that are not needed, run fstrim on mounted ones, grow the disk \
                          and restart its storage node, or add storage nodes; see what would move with: holdfast balance \
                          plan";

/// Warns before a disk is full, and while it is. `until_full`: time until the disk is full at the present rate.
pub(super) fn space(disk: &str, report: &ShardReport, until_full: Option<Duration>) -> Option<v1::Reason> {
    let usage = &report.usage;
    let taken = usage.data_used + usage.data_reserved;
    let left = usage.data_total.saturating_sub(taken);
    let percent = taken.min(usage.data_total) * 100 / usage.data_total.max(1);
    let soon = until_full.filter(|until| *until < FILLS_WITHIN && percent >= 50);
    // Overwritten blocks become free with a checkpoint, so the last space of a slow disk makes writes wait too.
    let is_full = is_full(usage.data_total, if report.slow_flush.is_some() { left / 2 } else { left });
    let left = format_size_down(left);
    let total = format_size_down(usage.data_total);
    let (code, message) = if is_full {
        let message = format!("{disk} is full, {left} of {total} are left: writes that need space wait or fail");
        (Reason::DiskFull, message)
    } else if let Some(until) = soon {
        let until = format_age(Duration::from_nanos(nanos(until)));
        let message = format!("{disk} is {percent} % full, and will be full in {until} at the present rate");
        (Reason::DiskFilling, message)
    } else if percent >= FILLING_PERCENT {
        (Reason::DiskFilling, format!("{disk} is {percent} % full, {left} of {total} are left"))
    } else {
        return None;
    };
    Some(convert::reason(code, message, FREE_SPACE, format!("disk/{}", report.disk)))
}

/// Says which volumes of a node with several disks can free the space of this one.
pub(super) fn with_volumes(mut reason: v1::Reason, report: &ShardReport) -> v1::Reason {
    if let Some(names) = quorum::first_names(report.volumes.iter().map(|volume| volume.name.to_string())) {
        reason.message += &format!("; its volumes are {names}");
    }
    reason
}

/// The same limit as the disk's own, which keeps a reserve for operations that free space
/// (`docs/operations/nodes-and-disks.md`).
fn is_full(total: u64, left: u64) -> bool {
    let reserve = (total / 64).clamp(RESERVE_BYTES.0, RESERVE_BYTES.1);
    // The longest write needs as much as the smallest reserve.
    left < reserve + (reserve / 8).max(RESERVE_BYTES.0)
}

/// Why writes to a volume fail: the disks of at least half of its members are full.
pub(super) fn lacks_space(
    volume: &str,
    members: &[v1::ReplicaStatus],
    nodes: &[v1::ClusterNode],
) -> Option<v1::Reason> {
    let is_full = |member: &&v1::ReplicaStatus| {
        let subject = format!("disk/{}", member.disk_id);
        let mut reasons = nodes.iter().flat_map(|node| &node.reasons);
        reasons.any(|reason| reason.code == Reason::DiskFull.code() && reason.subject == subject)
    };
    let full: Vec<&str> = members.iter().filter(is_full).map(|member| member.node_name.as_str()).collect();
    if full.is_empty() || 2 * full.len() < members.len() {
        return None;
    }
    let message = format!(
        "writes that need space wait or fail with \"No space left on device\": the disks of {} are full",
        full.join(", ")
    );
    Some(convert::reason(Reason::NoSpace, message, FREE_SPACE, format!("volume/{volume}")))
}

/// Why the replicas on a disk that was rolled back do not count yet, or did not count for a time.
pub(super) fn set_back(disk: &str, report: &ShardReport) -> v1::Reason {
    let (replica_count, following) = (report.log_damage.groups, report.log_damage.following.len());
    let (state, action) = match report.log_damage.whole_ago {
        Some(ago) if following == 0 => {
            (format!("all {replica_count} became complete {}", self::ago(nanos(ago))), RESTORED)
        }
        _ => (format!("{following} of {replica_count} do not vote until they have caught up"), START_OTHERS),
    };
    let message = format!(
        "{disk} was rolled back to an older state: other nodes remember more of it than it has; its \
         replicas are rebuilt, {state}"
    );
    convert::reason(Reason::DiskSetBack, message, action, format!("disk/{}", report.disk))
}

const START_OTHERS: &str = "start the nodes of the other replicas if they are down, then wait";
const RESTORED: &str = "no action now; restore volumes from their snapshots, never the disk of a storage node";
const REPORT: &str = "report this bug: replicas must never differ at the same log entry";
const WATCH: &str =
    "no action now; if this continues, add a disk, and move the replicas with: holdfast disk remove DISK";

/// Problems of a replica's blocks, the most serious first.
pub(super) fn repair_reasons(
    volume: &str,
    node: &str,
    repair: &v1::RepairStatus,
    names: &BTreeMap<String, String>,
) -> Vec<v1::Reason> {
    let reason = |code, message, action| convert::reason(code, message, action, format!("volume/{volume}"));
    let mut reasons = Vec::new();
    if repair.lost_slots > 0 {
        let message = format!(
            "no replica has all blocks of {} slots of 64 KiB, the first at byte {}: reads of the lost blocks fail",
            repair.lost_slots,
            repair.first_lost_slot * SLOT_BYTES
        );
        let action = "restore them from a backup, or write them again; this is reported until the next scrub ends";
        reasons.push(reason(Reason::BlocksLost, message, action));
    }
    if repair.lost_snapshot_slots > 0 {
        let message = format!(
            "no replica has all blocks of {} slots of 64 KiB of its snapshots: reads of their clones fail there",
            repair.lost_snapshot_slots
        );
        let action = "delete the snapshots, and take new ones; this is reported until the next scrub ends";
        reasons.push(reason(Reason::SnapshotBlocksLost, message, action));
    }
    if repair.mismatches > 0 {
        let message = format!("{} answers of other replicas contradicted the replica on {node}", repair.mismatches);
        reasons.push(reason(Reason::CopiesDiffer, message, REPORT));
    }
    if repair.pending_slots > 0 {
        let message =
            format!("the replica on {node} requests {} corrupt slots from other replicas", repair.pending_slots);
        reasons.push(reason(Reason::Repairing, message, START_OTHERS));
    }
    if repair.repaired_blocks > 0 {
        let from = names.get(&repair.last_from_node_id).unwrap_or(&repair.last_from_node_id);
        let message = format!(
            "on {node}, {} slots were found corrupt and {} blocks repaired, the last ones from {from}, {}, at byte {}",
            repair.corrupt_slots,
            repair.repaired_blocks,
            ago(repair.last_ago_ns),
            repair.last_offset
        );
        reasons.push(reason(Reason::Repaired, message, WATCH));
    }
    reasons
}

/// Replicas of a volume whose contents differ from those of another replica at the same log index.
pub(super) fn contents_differ(volume: &v1::Volume) -> Vec<v1::Reason> {
    let mut seen = BTreeMap::new();
    let mut reasons = Vec::new();
    for replica in &volume.replicas {
        let node = &replica.node_name;
        let found = replica.contents.iter().find_map(|v1::Contents { log_index, hash }| {
            Some((log_index, differs_from(&mut seen, *log_index, hash, node)?))
        });
        reasons.extend(found.map(|(index, other)| {
            let message = format!("the replica on {node} differs from the replica on {other} at log index {index}");
            convert::reason(Reason::CopiesDiffer, message, REPORT, format!("volume/{}", volume.name))
        }));
    }
    reasons
}

/// A voter of the metadata group.
#[derive(Clone, Debug)]
pub(super) struct CatalogueVoter {
    pub node: String,
    /// The replica has what the leader has, and its answers count.
    pub current: bool,
}

/// Names the voters that cannot be relied on if another storage node is lost.
pub(super) fn lacks_catalogue(voters: &[CatalogueVoter], nodes: &[v1::ClusterNode]) -> Option<v1::Reason> {
    let missing: Vec<&str> = voters.iter().filter(|voter| !voter.current).map(|voter| voter.node.as_str()).collect();
    let message = match missing[..] {
        // The metadata group is growing from one replica to three.
        [] if voters.len() == 2 => {
            "the catalogue has two replicas until a third is created: it cannot lose either of them".into()
        }
        [] => return None,
        _ => format!("the replicas of the catalogue on {} are missing or not current yet", missing.join(", ")),
    };
    let obstacles = [Reason::DiskStalled, Reason::DiskFailed, Reason::DiskMissing].map(Reason::code);
    let is_halted = |node: &&v1::ClusterNode| {
        !node.connected || node.reasons.iter().any(|reason| obstacles.contains(&reason.code.as_str()))
    };
    let action = match nodes.iter().filter(is_halted).find(|node| missing.contains(&node.name.as_str())) {
        Some(node) => format!("bring {0} back with a disk that works; see: holdfast explain node {0}", node.name),
        None => START_OTHERS.to_owned(),
    };
    Some(convert::reason(Reason::CatalogueDegraded, message, &action, "metadata".into()))
}

/// Replicas of the catalogue must have the same hash at the same log index. `hashes`: those of the replicas compared so
/// far.
pub(super) fn catalogue_differs(
    node: &str,
    metadata: &v1::MetadataStatus,
    hashes: &mut BTreeMap<u64, (u64, String)>,
) -> Option<v1::Reason> {
    let other = differs_from(hashes, metadata.applied_index, metadata.state_hash, node)?;
    let message = format!(
        "the catalogue of {node} differs from that of {other} at index {}: one of them is damaged, or runs a version \
         that decides differently",
        metadata.applied_index
    );
    let action = "stop the node that differs from the others, and report the bug";
    Some(convert::reason(Reason::CatalogueDiffers, message, action, format!("node/{node}")))
}

/// The node first seen at this index, if its hash differs.
fn differs_from<H: PartialEq + Copy>(
    seen: &mut BTreeMap<u64, (H, String)>,
    index: u64,
    hash: H,
    node: &str,
) -> Option<String> {
    let (known, other) = seen.entry(index).or_insert_with(|| (hash, node.to_owned()));
    (*known != hash).then(|| other.clone())
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn ago(nanos: u64) -> String {
    format!("{} ago", format_age(Duration::from_nanos(nanos)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_lacks_space_if_half_its_replicas_do() {
        let members = ["a", "b", "c"].map(|name| v1::ReplicaStatus {
            node_name: name.into(),
            disk_id: format!("{name}1"),
            ..v1::ReplicaStatus::default()
        });
        let node_with_full = |disk: &&str| v1::ClusterNode {
            name: disk[..1].into(),
            reasons: vec![convert::reason(Reason::DiskFull, String::new(), "", format!("disk/{disk}"))],
            ..v1::ClusterNode::default()
        };
        let judge = |full: &[&str]| {
            let nodes: Vec<_> = full.iter().map(node_with_full).collect();
            lacks_space("v", &members, &nodes).map(|reason| reason.message)
        };
        assert_eq!(judge(&["a1"]), None, "another replica leads");
        assert_eq!(judge(&["a1", "c2"]), None, "the replica on c is on another disk");
        assert!(judge(&["a1", "c1"]).unwrap().ends_with("the disks of a, c are full"));
    }

    #[test]
    fn a_disk_is_full_before_its_last_byte() {
        let gib = 1 << 30;
        assert!(is_full(128 << 20, 3 << 20), "a write of 1 MiB does not fit beside the reserve");
        assert!(is_full(gib, 17 << 20) && !is_full(gib, 19 << 20));
        assert!(is_full(4096 * gib, 280 << 20) && !is_full(4096 * gib, 300 << 20));
    }

    #[test]
    fn replicas_are_compared_at_one_index_only() {
        let replica_status = |node: &str, contents: &[(u64, u8)]| v1::ReplicaStatus {
            node_name: node.into(),
            contents: contents
                .iter()
                .map(|(log_index, hash)| v1::Contents { log_index: *log_index, hash: vec![*hash; 16] })
                .collect(),
            ..v1::ReplicaStatus::default()
        };
        let compare = |replicas| {
            let reasons = contents_differ(&v1::Volume { replicas, ..v1::Volume::default() });
            reasons.into_iter().map(|reason| reason.message).collect::<Vec<_>>()
        };
        let (a, b) = (replica_status("a", &[(7, 1), (9, 2)]), replica_status("b", &[(7, 1), (10, 3)]));
        assert!(compare(vec![a.clone(), b.clone()]).is_empty());
        let reported = compare(vec![a, b, replica_status("c", &[(7, 1), (10, 4)])]);
        assert_eq!(reported, ["the replica on c differs from the replica on b at log index 10"]);
    }

    #[test]
    fn outdated_voters_and_a_missing_third_one_degrade_the_catalogue() {
        let reported = |current: &[bool]| {
            let voter = |(n, current): (usize, &bool)| CatalogueVoter { node: format!("n{n}"), current: *current };
            lacks_catalogue(&current.iter().enumerate().map(voter).collect::<Vec<_>>(), &[])
                .map(|reason| reason.message)
        };
        for whole in [&[true][..], &[true; 3], &[true; 4], &[true; 5]] {
            assert_eq!(reported(whole), None);
        }
        assert!(reported(&[true; 2]).is_some());
        assert!(reported(&[true, false, true, false]).unwrap().contains("n1, n3 are"));
    }

    #[test]
    fn catalogues_are_compared_at_one_index_only() {
        let mut hashes = BTreeMap::new();
        let mut compare = |node: &str, applied_index, state_hash| {
            let metadata = v1::MetadataStatus { applied_index, state_hash, ..v1::MetadataStatus::default() };
            catalogue_differs(node, &metadata, &mut hashes).map(|reason| reason.message)
        };
        assert_eq!((compare("a", 7, 1), compare("b", 8, 2), compare("c", 7, 1)), (None, None, None));
        assert!(compare("d", 7, 2).is_some_and(|message| message.contains("d differs from that of a at index 7")));
    }
}
