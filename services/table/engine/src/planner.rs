//! Decides which part gives how much of a table or a global index to which other one.
//!
//! The shares are equal, until that would fill a smaller part beyond half; the larger ones then take the rest. Requests do not
//! count, since hashes spread them like the bytes.

use crate::report::Report;
use crate::stored::Size;

/// Parts may differ by this fraction of their shares, and by the next number of bytes. Hashed keys differ by less.
const TOLERANCE_DIVISOR: i128 = 8;
const TOLERANCE_BYTES: i128 = 64 << 10;
/// More than any item, so that a part with little excess can still help one that lacks much.
const MOVE_BYTES_MIN: i128 = 1 << 20;
/// A longer move is cut at half a share, so that other tables get their turn. Each cut may add a range.
const UNCUT_BYTES: i128 = 128 << 20;
/// Derived rows and keys make rows larger than their weight, and a move should not fill its receiver.
const ROOM_PER_WEIGHT: u64 = 4;

/// A part that answers.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub part: u8,
    /// Of the table or index. See [`Size::weight`].
    pub weight: u64,
    pub quota_bytes: u64,
    pub used_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub source: u8,
    pub receiver: u8,
    pub weight: u64,
}

impl Load {
    /// `None`: the part cannot write what a move takes.
    pub fn of(report: &Report, size: Size) -> Option<Load> {
        let Report { part, quota_bytes, used_bytes, .. } = *report;
        let can_write = !report.are_disks_full && used_bytes < 2 * quota_bytes;
        can_write.then_some(Load { part, weight: size.weight(), quota_bytes, used_bytes })
    }
}

/// A move never takes more than half of the difference, so none is undone by the next. `can_give` excludes sources.
pub fn plan_move(loads: &[Load], can_give: impl Fn(u8) -> bool) -> Option<Move> {
    let total_weight: i128 = loads.iter().map(|load| i128::from(load.weight)).sum();
    let quota_max = counted_quota_max(loads);
    let counted_quota = |load: &Load| i128::from(load.quota_bytes.min(quota_max));
    let total_quota: i128 = loads.iter().map(counted_quota).sum();
    let share = |load: &Load| total_weight * counted_quota(load) / total_quota.max(1);
    let excess = |load: &&Load| i128::from(load.weight) - share(load);
    let room = |load: &Load| load.quota_bytes.saturating_sub(load.used_bytes) / ROOM_PER_WEIGHT;
    let source = loads.iter().filter(|load| can_give(load.part)).max_by_key(excess)?;
    let receiver = loads.iter().filter(|load| i128::from(room(load)) >= MOVE_BYTES_MIN).min_by_key(excess)?;
    let difference = excess(&source) - excess(&receiver);
    if difference <= TOLERANCE_BYTES.max(share(source).min(share(receiver)) / TOLERANCE_DIVISOR) {
        return None;
    }
    let weight = excess(&source).min(-excess(&receiver)).max(MOVE_BYTES_MIN).min(difference / 2);
    let weight = weight.min(UNCUT_BYTES.max(share(receiver) / 2)) as u64;
    Some(Move { source: source.part, receiver: receiver.part, weight: weight.min(room(receiver)) })
}

/// Whether a part is more than half full, and a quarter fuller than the store.
pub fn has_crowded_part(reports: &[Report]) -> bool {
    let percent = |used_bytes: u64, quota_bytes: u64| 100 * used_bytes / quota_bytes.max(1);
    let used_bytes = reports.iter().map(|report| report.used_bytes).sum();
    let quota_bytes = reports.iter().map(|report| report.quota_bytes).sum();
    let percent_max = (percent(used_bytes, quota_bytes) * 5 / 4).max(50);
    reports.iter().any(|report| percent(report.used_bytes, report.quota_bytes) > percent_max)
}

/// The lowest limit on the quotas with which they still add up to twice the used bytes.
fn counted_quota_max(loads: &[Load]) -> u64 {
    let mut quotas: Vec<u64> = loads.iter().map(|load| load.quota_bytes).collect();
    quotas.sort_unstable();
    let mut lacking_bytes: u64 = loads.iter().map(|load| 2 * load.used_bytes).sum();
    for (smaller_parts, quota) in quotas.iter().enumerate() {
        let equal_share = lacking_bytes.div_ceil((quotas.len() - smaller_parts) as u64);
        if equal_share <= *quota {
            return equal_share.max(1);
        }
        lacking_bytes -= quota;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Takes the weight and the quota of each part, and returns the weights at rest and the moved weight, all in MiB.
    fn converge(parts: &[(u64, u64)]) -> (Vec<u64>, u64) {
        let mut weights: Vec<u64> = parts.iter().map(|(weight, _)| weight * MIB).collect();
        let mut moved = 0;
        // Each move may add a range, and every request reads all ranges of its table.
        for _ in 0..10 * parts.len() {
            let load = |((part, weight), (_, quota)): ((u8, &u64), &(u64, u64))| Load {
                part,
                weight: *weight,
                quota_bytes: quota * MIB,
                used_bytes: *weight,
            };
            let loads: Vec<_> = (0..).zip(&weights).zip(parts).map(load).collect();
            let Some(Move { source, receiver, weight }) = plan_move(&loads, |_| true) else {
                return (weights.iter().map(|weight| weight / MIB).collect(), moved / MIB);
            };
            weights[usize::from(source)] -= weight;
            weights[usize::from(receiver)] += weight;
            moved += weight;
        }
        panic!("the moves do not end");
    }

    #[test]
    fn new_parts_get_their_share_and_nothing_moves_twice() {
        for (former_parts, parts) in [(1, 8), (3, 5), (31, 32)] {
            let before: Vec<_> =
                (0..parts).map(|part| (if part < former_parts { 200_000 } else { 0 }, 256_000)).collect();
            let (weights, moved) = converge(&before);
            assert!(weights.iter().max().unwrap() * 5 <= weights.iter().min().unwrap() * 6, "{weights:?}");
            assert!(moved <= 200_000 * former_parts * (parts - former_parts) / parts, "{moved}");
        }
    }

    #[test]
    fn a_larger_part_gets_more_only_when_a_smaller_one_is_half_full() {
        assert_eq!(converge(&[(128, 900), (0, 300)]), (vec![64, 64], 64));
        assert_eq!(converge(&[(200, 900), (200, 300)]), (vec![250, 150], 50));
        assert_eq!(converge(&[(520, 900), (280, 300)]), (vec![600, 200], 80));
    }

    #[test]
    fn nothing_moves_for_a_small_difference_or_to_a_full_part() {
        assert_eq!(converge(&[(105, 900), (95, 900)]), (vec![105, 95], 0));
        assert_eq!(converge(&[(200, 100), (100, 100)]), (vec![200, 100], 0));
    }
}
