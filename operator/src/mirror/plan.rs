//! From the spec of a VolumeMirror to the intent of its site, and from the report of the site to the status. Pure.

use std::time::Duration;

use holdfast_backup_mirror::{Intent, Lasting, Report, Role, Standing, is_store_away};
use holdfast_crds::names::{LABEL_DRILL_OF, condition};
use holdfast_crds::{KeptData, MirrorRole, MirrorStanding, VolumeMirror, VolumeMirrorStatus};
use holdfast_reasons::{Obstacle, Place, Reason};
use holdfast_types::units::format_age;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::core::{Expression, Selector};

use crate::claims;
use crate::conditions::Conditions;

pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(300);
const INTERVALS: std::ops::RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_hours(24);
/// Longer than the restart of a mover or of the operator, for which a forced takeover must not give up the last point.
const STORE_AWAY_AFTER: Duration = Duration::from_secs(15);
/// Longer than a claim takes to be created or grown.
const POINT_UNREACHABLE_AFTER: Duration = Duration::from_secs(60);
/// As in the alert.
const BEHIND_AFTER_INTERVALS: u32 = 3;

pub fn interval(mirror: &VolumeMirror) -> Result<Duration, Obstacle> {
    let Some(text) = &mirror.spec.interval else { return Ok(INTERVAL_DEFAULT) };
    let parsed =
        text.trim().to_lowercase().parse::<SignedDuration>().ok().and_then(|time| Duration::try_from(time).ok());
    parsed.filter(|interval| INTERVALS.contains(interval)).ok_or_else(|| {
        Obstacle::new(
            Reason::InvalidMirror,
            format!("spec.interval is {text:?}; write 10s to 24h with a unit, such as 5m"),
        )
    })
}

pub fn selector(mirror: &VolumeMirror) -> Result<Selector, Obstacle> {
    let mut selector = claims::selector(mirror.spec.selector.as_ref(), mirror.spec.service.as_deref())
        .map_err(Obstacle::of(Reason::InvalidMirror))?;
    selector.extend([Expression::DoesNotExist(LABEL_DRILL_OF.into())]);
    Ok(selector)
}

/// `failing`: why the last reconciles have failed, and for how long.
pub fn intent(mirror: &VolumeMirror, interval: Duration, failing: Option<(Reason, Duration)>) -> Intent {
    let has_lasted = |(reason, time): &(Reason, Duration)| {
        *time >= if is_store_away(*reason) { STORE_AWAY_AFTER } else { POINT_UNREACHABLE_AFTER }
    };
    // The store cannot refuse a term that has not begun while it is away.
    let known_term = mirror.status.as_ref().and_then(|status| status.term);
    let failing = failing.filter(has_lasted).filter(|_| mirror.spec.take_over_after <= known_term);
    Intent {
        role: if mirror.spec.role == MirrorRole::Primary { Role::Primary } else { Role::Standby },
        take_over_after: mirror.spec.take_over_after.map(i64::unsigned_abs),
        resync_after: mirror.spec.resync_after.filter(|_| !is_resync_spent(mirror)).map(i64::unsigned_abs),
        interval_ms: interval.as_millis() as u64,
        lasting: failing.map_or(Lasting::None, |(reason, _)| Lasting::Reason(reason)),
    }
}

/// The next `status.resyncedAfter`. `has_succeeded`: the site has the role of its spec, and nothing is due.
pub fn resynced_after(mirror: &VolumeMirror, status: &VolumeMirrorStatus, has_succeeded: bool) -> Option<i64> {
    let follows = has_succeeded && status.role == Some(MirrorStanding::Standby);
    mirror.spec.resync_after.filter(|term| is_resync_spent(mirror) || follows && status.term == Some(*term))
}

fn is_resync_spent(mirror: &VolumeMirror) -> bool {
    let resynced_after = mirror.status.as_ref().and_then(|status| status.resynced_after);
    resynced_after.is_some() && resynced_after == mirror.spec.resync_after
}

/// Negative if the clock of the primary is ahead.
pub fn lag(mirror: &VolumeMirror, status: &VolumeMirrorStatus, now: Timestamp) -> Option<SignedDuration> {
    Some(now.duration_since(status.point_time.as_ref().or(mirror.metadata.creation_timestamp.as_ref())?.0))
}

/// Fields keep their values if the site has learned nothing about them.
pub fn learn(status: &mut VolumeMirrorStatus, report: &Report) {
    if *report == Report::default() {
        return;
    }
    status.role = report.standing.map(|standing| match standing {
        Standing::Primary => MirrorStanding::Primary,
        Standing::Standby => MirrorStanding::Standby,
        Standing::Fenced => MirrorStanding::Fenced,
    });
    // Without the store, the site knows only the term of its point.
    let term = report.term.map(u64::cast_signed);
    status.term = if report.owner.is_some() { term } else { term.max(status.term) };
    status.primary.clone_from(&report.owner);
    let seconds = |unix_ms: u64| Timestamp::from_second((unix_ms / 1000).cast_signed()).ok();
    status.point_time = report.point.and_then(|point| seconds(point.unix_ms)).map(Time);
    status.claims.clone_from(&report.members);
    status.former_claims.clone_from(&report.former_members);
    let kept = report.kept.iter().map(|kept| KeptData {
        claim: kept.member.clone(),
        snapshot: format!("{}@{}", kept.volume_id, kept.snapshot),
        backup_id: kept.backup.to_string(),
    });
    status.kept = kept.collect();
}

/// `status` has learned from the report.
pub fn judge(
    mirror: &VolumeMirror,
    status: &VolumeMirrorStatus,
    (report, result): (&Report, Result<(), Obstacle>),
    now: Timestamp,
) -> Conditions {
    let mut conditions = Conditions::default();
    let has_role = report.point.is_some_and(|point| match mirror.spec.role {
        MirrorRole::Primary => status.role == Some(MirrorStanding::Primary) && Some(point.id.term) == report.term,
        MirrorRole::Standby => status.role == Some(MirrorStanding::Standby),
    });
    let is_resolved = result.is_ok() || status.role != Some(MirrorStanding::Fenced);
    // It would force a takeover as soon as another site begins that term.
    let future_term = mirror.spec.take_over_after.zip(status.term).filter(|(named, term)| named > term);
    let result = match future_term.filter(|_| result.is_ok()) {
        Some((named, term)) => Err(Obstacle::new(
            Reason::InvalidMirror,
            format!("spec.takeOverAfter is {named}, but the mirror is in term {term}; remove the field"),
        )),
        None => result,
    };
    match result {
        Err(Obstacle { reason, message }) if !(has_role && reason == Reason::Copying) => {
            conditions.hindered(Place::Mirror, Obstacle::new(reason, message + &remedy(mirror, status, reason)));
        }
        _ if mirror.spec.role == MirrorRole::Primary => conditions.ready(Reason::Mirroring, "points are committed"),
        _ if status.primary.is_some() => conditions.ready(Reason::Following, "the claims follow those of the primary"),
        _ => conditions
            .ready(Reason::Following, "no site is primary; to use the claims, set spec.role to Primary at one"),
    }
    // It stays while the store is away, and the volumes are not examined.
    let had_diverged =
        mirror.status.as_ref().and_then(|last| condition::holding(&last.conditions, condition::DIVERGED));
    if !is_resolved && (!report.diverged.is_empty() || had_diverged.is_some()) {
        let message =
            format!("this site has writes that the primary lacks{}", remedy(mirror, status, Reason::Diverged));
        conditions.set(condition::DIVERGED, true, Reason::Diverged, message);
    }
    let limit = interval(mirror).unwrap_or(INTERVAL_DEFAULT) * BEHIND_AFTER_INTERVALS;
    if let Some(ahead) = report.point.and_then(|point| point.skew_ms(now.as_millisecond().unsigned_abs())) {
        let ahead = format_age(Duration::from_millis(ahead));
        let message =
            format!("the last point is {ahead} in the future, so the lag is not known; set the clocks of both sites");
        conditions.set(condition::DEGRADED, true, Reason::ClockSkew, message);
    } else if lag(mirror, status, now).is_some_and(|lag| lag.is_positive() && lag.unsigned_abs() > limit) {
        let advice = match status.role {
            Some(MirrorStanding::Primary) if conditions.holds(condition::READY) => {
                "the changes take that long to copy: raise spec.interval, or the bandwidth to the store"
            }
            Some(MirrorStanding::Primary) => "the condition Ready says why",
            _ => "see the condition Ready here and at the other site, and compare their clocks",
        };
        let message = format!("this site has had no new point for {}; {advice}", format_age(limit));
        conditions.set(condition::DEGRADED, true, Reason::MirrorBehind, message);
    }
    conditions
}

/// Begins with a semicolon, unless the message of the reason has its remedy.
fn remedy(mirror: &VolumeMirror, status: &VolumeMirrorStatus, reason: Reason) -> String {
    let term = status.term.unwrap_or_default();
    let force = format!("set spec.role to Primary and spec.takeOverAfter to {term}");
    let is_forced = mirror.spec.take_over_after >= Some(term) && mirror.spec.role == MirrorRole::Primary;
    match reason {
        Reason::Diverged if status.resynced_after == Some(term) => format!(
            "; spec.resyncAfter was for an earlier divergence: to follow the primary, remove it, and set it to {term} again \
             once this message has changed; to continue with the data of this site, {force}"
        ),
        Reason::SiteSetBack => format!(
            "; to continue from that point, set spec.role to Standby and spec.resyncAfter to {term}, and once the site \
             follows, spec.role to Primary; to continue with this data, {force}"
        ),
        _ if is_store_away(reason) && status.role == Some(MirrorStanding::Fenced) && status.kept.is_empty() => {
            format!("; to give up a handover and use the claims without the store, {force}")
        }
        Reason::Diverged => format!(
            "; to follow the primary, set spec.role to Standby and spec.resyncAfter to {term}; to continue with the data of \
             this site, {force}"
        ),
        Reason::NoPoint if status.role == Some(MirrorStanding::Fenced) => format!(
            "; to take over from the last point of the primary, set spec.resyncAfter to {term} and spec.role to Standby first"
        ),
        Reason::OtherPrimary if status.role == Some(MirrorStanding::Fenced) => "; to follow it, set spec.role to Standby".into(),
        Reason::OtherPrimary => "; set spec.role to Standby at one site, or use another name".into(),
        Reason::WaitingForRelease => format!("; set spec.role to Standby there, or if that site is lost, {force} here"),
        Reason::MembersInUse => "; stop these pods".into(),
        Reason::NameTaken => "; save the data of the claim if it is needed, and delete it, with its Keyspace if it \
                              has one; for the claim of a store, delete that with deletionPolicy Delete, and create it \
                              again; a claim of a standby must have no data source".into(),
        Reason::StandbyUnfit => "; if its class is the cause, first set spec.storageClassName to one like that of the \
                                 primary; delete its Keyspace or TableStore too, if it has one, and create that again".into(),
        Reason::BackupGone | Reason::BackupDamaged if status.role == Some(MirrorStanding::Standby) && !is_forced => {
            format!("; the next point of the primary repairs that; without a primary, {force}")
        }
        Reason::StoreNotReady | Reason::StoreFailing if status.role == Some(MirrorStanding::Primary) => {
            "; the claims can be used, but nothing is mirrored, and a takeover of either site is not noticed by the other".into()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_backup_mirror::{Divergence, Held};
    use serde_json::{Value, json};

    use super::*;
    use crate::kind::Kind as _;

    const NOW_S: i64 = 1_000_000;

    fn mirror(spec: Value) -> VolumeMirror {
        serde_json::from_value(json!({ "metadata": { "name": "db" }, "spec": spec })).unwrap()
    }

    fn report(standing: Standing, age_s: i64) -> Report {
        let point = Held { id: "2-01a3185c5000ffffffffffff".parse().unwrap(), unix_ms: (NOW_S - age_s) as u64 * 1000 };
        Report {
            standing: Some(standing),
            term: Some(2),
            owner: Some("a".into()),
            point: Some(point),
            ..Report::default()
        }
    }

    /// Also stores the status in the object.
    fn reconcile(mirror: &mut VolumeMirror, report: &Report, reason: Option<Reason>) -> Vec<String> {
        let (mut status, now) = (mirror.last_status(), Timestamp::from_second(NOW_S).unwrap());
        learn(&mut status, report);
        status.resynced_after = resynced_after(mirror, &status, reason.is_none());
        let result = reason.map_or(Ok(()), |reason| Err(Obstacle::new(reason, "cause")));
        let conditions = judge(mirror, &status, (report, result), now);
        let status = mirror.status.insert(mirror.complete_status(status, &conditions, now));
        status
            .conditions
            .iter()
            .filter(|of| of.status == "True")
            .map(|of| format!("{}={}", of.type_, of.reason))
            .collect()
    }

    #[test]
    fn an_interval_is_understood_in_ordinary_spellings_and_refused_by_name() {
        let parse = |text: &str| interval(&mirror(json!({ "store": "s", "role": "Primary", "interval": text })));
        for text in ["90s", " 1m30s", "1M 30S", "90 seconds", "1.5m"] {
            assert_eq!(parse(text), Ok(Duration::from_secs(90)), "{text}");
        }
        for text in ["90", "9s", "25h", "-5m", "soon"] {
            assert!(parse(text).unwrap_err().message.contains("spec.interval"), "{text}");
        }
    }

    #[test]
    fn a_forced_takeover_gives_up_the_last_point_only_after_a_while_and_in_a_term_that_has_begun() {
        let lasting = |term, reason, seconds| {
            let mut forced = mirror(json!({ "store": "s", "role": "Primary", "takeOverAfter": term }));
            forced.status.get_or_insert_default().term = Some(2);
            intent(&forced, INTERVAL_DEFAULT, Some((reason, Duration::from_secs(seconds)))).lasting != Lasting::None
        };
        assert!(
            lasting(2, Reason::StoreNotReady, 15)
                && lasting(2, Reason::StoreDenied, 15)
                && lasting(2, Reason::ClaimPending, 60)
        );
        assert!(!lasting(2, Reason::StoreNotReady, 14) && !lasting(2, Reason::ClaimPending, 59));
        assert!(!lasting(3, Reason::StoreNotReady, 600));
    }

    #[test]
    fn a_takeover_after_a_term_that_has_not_begun_is_reported() {
        let conditions = |term| {
            let mut primary = mirror(json!({ "store": "s", "role": "Primary", "takeOverAfter": term }));
            reconcile(&mut primary, &report(Standing::Primary, 0), None)
        };
        assert_eq!([conditions(2), conditions(3)], [["Ready=Mirroring"], ["Stalled=InvalidMirror"]]);
    }

    #[test]
    fn a_standby_stays_ready_while_it_copies_and_reports_a_lag_or_a_wrong_clock() {
        let mut standby = mirror(json!({ "store": "s", "role": "Standby" }));
        let mut at = |age_s| reconcile(&mut standby, &report(Standing::Standby, age_s), Some(Reason::Copying));
        assert_eq!(at(900), ["Ready=Following"]);
        assert_eq!(at(901), ["Ready=Following", "Degraded=MirrorBehind"]);
        assert_eq!(at(-3 * 86_400), ["Ready=Following", "Degraded=ClockSkew"]);
        standby.spec.role = MirrorRole::Primary;
        assert_eq!(
            reconcile(&mut standby, &report(Standing::Standby, 0), Some(Reason::Copying)),
            ["Reconciling=Copying"]
        );
    }

    #[test]
    fn a_site_stays_diverged_while_the_store_is_away_and_until_it_follows() {
        let mut former = mirror(json!({ "store": "s", "role": "Primary" }));
        let fenced = report(Standing::Fenced, 0);
        let diverged = Report { diverged: vec![Divergence { member: "data".into(), bytes: 1 }], ..fenced.clone() };
        assert_eq!(
            reconcile(&mut former, &diverged, Some(Reason::Diverged)),
            ["Stalled=Diverged", "Diverged=Diverged"]
        );
        assert!(former.last_status().conditions[0].message.contains("spec.resyncAfter to 2"));
        let away = Report { owner: None, term: Some(1), ..fenced };
        assert!(reconcile(&mut former, &away, Some(Reason::StoreNotReady)).contains(&"Diverged=Diverged".into()));
        assert_eq!(former.last_status().term, Some(2));
        former.spec.role = MirrorRole::Standby;
        assert_eq!(reconcile(&mut former, &report(Standing::Standby, 0), None), ["Ready=Following"]);
    }

    #[test]
    fn a_resync_approves_no_later_divergence_until_it_is_set_again() {
        let mut standby = mirror(json!({ "store": "s", "role": "Standby", "resyncAfter": 2 }));
        let approved = |mirror: &VolumeMirror| intent(mirror, INTERVAL_DEFAULT, None).resync_after;
        reconcile(&mut standby, &report(Standing::Fenced, 0), Some(Reason::Copying));
        assert_eq!(approved(&standby), Some(2));
        reconcile(&mut standby, &report(Standing::Standby, 0), None);
        reconcile(&mut standby, &report(Standing::Fenced, 0), Some(Reason::Diverged));
        assert_eq!(approved(&standby), None);
        assert!(standby.last_status().conditions[0].message.contains("remove it, and set it to 2 again"));
        standby.spec.resync_after = None;
        reconcile(&mut standby, &report(Standing::Fenced, 0), Some(Reason::Diverged));
        standby.spec.resync_after = Some(2);
        assert_eq!(approved(&standby), Some(2));
    }
}
