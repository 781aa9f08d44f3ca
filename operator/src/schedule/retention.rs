//! Decides which backups a schedule deletes. Pure, and independent of the present time, so that neither a wrong clock nor
//! a long pause deletes more.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, Datelike as _, Timelike as _};
use chrono_tz::Tz;
use holdfast_crds::Keep;
use holdfast_wire_api::v1;

/// Whose backups these are. A schedule with the same name in another cluster has others.
pub struct Owner<'a> {
    pub cluster_id: &'a str,
    pub namespace: &'a str,
    pub schedule: &'a str,
}

impl Owner<'_> {
    pub fn has(&self, backup: &v1::Backup) -> bool {
        let own = [self.cluster_id, self.namespace, self.schedule];
        let is_own = |of: &v1::BackupClaim| [&of.cluster_id, &of.namespace, &of.schedule] == own;
        !self.cluster_id.is_empty() && backup.claim.as_ref().is_some_and(is_own)
    }
}

/// The identifiers of the backups of `claim` in `line` that no rule keeps. `listed`: the backups in all lines of the
/// schedule. Damaged backups and incomplete groups do not take the place of good ones, and a good group is kept as a whole.
pub fn expired<'a>(
    listed: &'a [v1::Backup],
    owner: &Owner<'_>,
    (line, claim): (&str, &str),
    (keep, zone): (&Keep, Tz),
    damaged: &[String],
) -> Vec<&'a str> {
    let mut claims: BTreeMap<(&str, &str), Vec<&v1::Backup>> = BTreeMap::new();
    let mut groups: BTreeMap<&str, Vec<&v1::Backup>> = BTreeMap::new();
    for (backup, of) in listed.iter().filter_map(|backup| Some((backup, backup.claim.as_ref()?))) {
        if owner.has(backup) {
            claims.entry((&backup.line, &of.name)).or_default().push(backup);
            let group = if of.group.is_empty() { &backup.backup_id } else { &of.group };
            groups.entry(group).or_default().extend((!damaged.contains(&backup.backup_id)).then_some(backup));
        }
    }
    let size = |member: &v1::Backup| member.claim.as_ref().map_or(0, |of| of.group_size as usize);
    groups.retain(|_, members| members.first().is_some_and(|member| members.len() >= size(member)));
    let is_in = |members: &[&v1::Backup], id: &str| members.iter().any(|member| member.backup_id == id);
    let good_ids: BTreeSet<&str> = groups.values().flatten().map(|member| member.backup_id.as_str()).collect();
    // Identifiers rise within a line even if clocks do not.
    claims.values_mut().for_each(|backups| backups.sort_by(|a, b| b.backup_id.cmp(&a.backup_id)));
    let Some(all) = claims.get(&(line, claim)) else { return Vec::new() };
    let newest_group = groups.values().find(|members| is_in(members, &all[0].backup_id));
    // A claim that has left the group would keep its last backups, and with them those of the others, for ever.
    let partners = claims.values().filter(|of| newest_group.is_some_and(|members| is_in(members, &of[0].backup_id)));
    let mut kept_ids = BTreeSet::new();
    for backups in partners.chain([all]) {
        let good: Vec<_> =
            backups.iter().copied().filter(|backup| good_ids.contains(backup.backup_id.as_str())).collect();
        let intact: Vec<_> = backups.iter().copied().filter(|backup| !damaged.contains(&backup.backup_id)).collect();
        kept_ids.extend([backups, &intact, &good].into_iter().flat_map(|backups| kept(backups, keep, zone)));
    }
    let is_kept = |member: &&v1::Backup| kept_ids.contains(member.backup_id.as_str());
    let with_group: Vec<_> = groups.values().filter(|members| members.iter().any(is_kept)).flatten().collect();
    kept_ids.extend(with_group.into_iter().map(|member| member.backup_id.as_str()));
    all.iter().map(|backup| backup.backup_id.as_str()).filter(|id| !kept_ids.contains(id)).collect()
}

fn kept<'a>(newest_first: &[&'a v1::Backup], keep: &Keep, zone: Tz) -> BTreeSet<&'a str> {
    type Period = fn(DateTime<Tz>) -> (i32, u32);
    let rules: [(Option<i32>, Period); 4] = [
        (keep.hourly, |time| (time.year(), time.ordinal() * 24 + time.hour())),
        (keep.daily, |time| (time.year(), time.ordinal())),
        (keep.weekly, |time| (time.iso_week().year(), time.iso_week().week())),
        (keep.monthly, |time| (time.year(), time.month())),
    ];
    let count = |rule: Option<i32>| rule.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    let mut kept: Vec<_> = newest_first.iter().take(count(keep.last).max(1)).collect();
    for (rule, period) in rules {
        let mut seen = BTreeSet::new();
        let time = |backup: &v1::Backup| {
            DateTime::from_timestamp_millis(backup.snapshot_unix_ms.cast_signed()).unwrap_or_default()
        };
        let firsts = newest_first.iter().filter(|backup| seen.insert(period(time(backup).with_timezone(&zone))));
        kept.extend(firsts.take(count(rule)));
    }
    kept.into_iter().map(|backup| backup.backup_id.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: Owner<'static> = Owner { cluster_id: "c", namespace: "shop", schedule: "nightly" };

    /// Backups with the identifiers 00, 01 and so on, at these hours since Monday, 5 January 1970.
    fn backups(hours: impl IntoIterator<Item = u64>) -> Vec<v1::Backup> {
        let [cluster_id, namespace, schedule, name] = ["c", "shop", "nightly", "data"].map(str::to_owned);
        let claim = Some(v1::BackupClaim { cluster_id, namespace, schedule, name, ..Default::default() });
        let backup = |(number, hour): (usize, u64)| v1::Backup {
            backup_id: format!("{number:02}"),
            snapshot_unix_ms: (4 * 24 + hour) * 3_600_000,
            claim: claim.clone(),
            ..Default::default()
        };
        hours.into_iter().enumerate().map(backup).collect()
    }

    fn left(listed: &[v1::Backup], keep: &str, zone: Tz, damaged: &[String]) -> String {
        let expired = expired(listed, &OWNER, ("", "data"), (&serde_saphyr::from_str(keep).unwrap(), zone), damaged);
        listed
            .iter()
            .map(|backup| backup.backup_id.as_str())
            .filter(|id| !expired.contains(id))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn each_rule_keeps_the_last_backup_of_its_periods() {
        let twice_a_day = backups((0..60).map(|half| 11 + 12 * half));
        assert_eq!(left(&twice_a_day, "{last: 2, daily: 3}", Tz::UTC, &[]), "55 57 58 59");
        assert_eq!(left(&twice_a_day, "{weekly: 3, monthly: 9}", Tz::UTC, &[]), "41 53 55 59");
        assert_eq!(left(&twice_a_day, "{daily: 3}", Tz::Asia__Tokyo, &[]), "56 58 59");
    }

    #[test]
    fn a_pause_a_wrong_clock_and_damage_never_cost_the_newest_good_backup() {
        assert_eq!(left(&backups([0, 24, 48, 9000]), "{daily: 3}", Tz::UTC, &[]), "01 02 03");
        assert_eq!(left(&backups([0, 9000, 48]), "{last: 1}", Tz::UTC, &[]), "02");
        assert_eq!(left(&backups([0, 24, 48]), "{last: 1}", Tz::UTC, &["02".into()]), "01 02");
    }

    #[test]
    fn backups_of_other_clusters_schedules_and_claims_stay() {
        let mut listed = backups(0..7);
        let mut claims = listed.iter_mut().map(|backup| &mut backup.claim);
        let mut next = || claims.next().unwrap().as_mut().unwrap();
        (next().cluster_id, next().namespace, next().schedule, next().name) =
            ("x".into(), "x".into(), String::new(), "x".into());
        *claims.next().unwrap() = None;
        assert_eq!(left(&listed, "{last: 1}", Tz::UTC, &[]), "00 01 02 03 04 06");
    }

    #[test]
    fn the_last_whole_group_of_a_period_is_kept_as_a_whole() {
        // Whole groups on 30 January and 1 February; between them, only `data` was completed.
        let mut listed = backups([25, 25, 26, 27, 27].map(|day| day * 24));
        let members = [("data", "a"), ("log", "a"), ("data", "b"), ("data", "c"), ("log", "c")];
        for (backup, (name, group)) in listed.iter_mut().zip(members) {
            let claim = backup.claim.as_mut().unwrap();
            (claim.name, claim.group, claim.group_size) = (name.into(), group.into(), 2);
        }
        assert_eq!(left(&listed, "{monthly: 2}", Tz::UTC, &[]), "00 01 02 03 04");
        assert_eq!(left(&listed, "{last: 1}", Tz::UTC, &[]), "01 03 04");
        assert_eq!(left(&listed, "{last: 1}", Tz::UTC, &["04".into()]), "00 01 03 04", "its partner is damaged");
    }
}
