//! Prints the state of a mirror, and what to do about it.

use std::time::{Duration, SystemTime};

use anyhow::{Result, bail};
use chrono::{DateTime, SecondsFormat};
use holdfast_backup_mirror::{Held, Report, Site as _, Standing, is_store_away};
use holdfast_backup_site::{ClusterSite, Platform};
use holdfast_reasons::{Obstacle, Reason};
use holdfast_types::units::{format_age, format_size};
use holdfast_views::Mirror;
use serde_json::{Value, json};

use crate::args::Format;
use crate::mirror_spec::Spec;
use crate::output::{print_error, print_json, print_line, print_result, print_table};

pub struct Outcome {
    pub report: Report,
    pub result: Result<(), Obstacle>,
    pub unix_ms: u64,
    pub is_owner: bool,
    sent_bytes: u64,
    fetched_bytes: u64,
}

impl Outcome {
    pub fn of(site: &ClusterSite<impl Platform>, report: Report, result: Result<(), Obstacle>) -> Outcome {
        let ((sent_bytes, fetched_bytes), is_owner) = (site.moved_bytes(), report.owner.as_deref() == Some(site.id()));
        Outcome { report, result, unix_ms: site.unix_ms(), is_owner, sent_bytes, fetched_bytes }
    }

    pub fn view(&self, spec: &Spec) -> Mirror {
        let report = &self.report;
        let problem = self.problem(spec).map(|Obstacle { reason, message }| {
            let remedy = remedy(spec, report, reason);
            let action = match remedy.trim_start_matches([';', ' ', '\n']) {
                "" => format!("remove that cause, and run: holdfast mirror sync {}", spec.name),
                remedy => remedy.replace('\n', "; ").split_whitespace().collect::<Vec<_>>().join(" "),
            };
            holdfast_views::Reason {
                code: reason.to_string(),
                message: format!("mirror {}: {message}", spec.name),
                action,
                subject: format!("mirror/{}", spec.name),
            }
        });
        Mirror {
            role: report.standing.map_or("", role),
            term: report.term,
            point_time: report.point.map(|point| SystemTime::UNIX_EPOCH + Duration::from_millis(point.unix_ms)),
            members: report.members.clone(),
            problem,
        }
    }

    /// Of a site that was only inspected.
    fn problem(&self, spec: &Spec) -> Option<Obstacle> {
        if let Err(failure) = &self.result {
            return Some(failure.clone());
        }
        let Report { diverged, standing, .. } = &self.report;
        if !diverged.is_empty() {
            let bytes = format_size(diverged.iter().map(|of| of.bytes).sum());
            return Some(Obstacle::new(
                Reason::Diverged,
                format!("up to {bytes} are at this site and not at the primary"),
            ));
        }
        match standing {
            Some(Standing::Primary) if !self.is_owner => {
                Some(Obstacle::new(Reason::Fenced, "the store does not have this cluster as the primary"))
            }
            Some(Standing::Fenced) if spec.is_primary && !self.is_owner => Some(Obstacle::new(
                Reason::OtherPrimary,
                "another cluster has taken over, so the volumes here are fenced",
            )),
            Some(Standing::Fenced) => Some(Obstacle::new(
                Reason::Fenced,
                "a change of the role has not finished, so the volumes here are fenced",
            )),
            _ => None,
        }
    }

    fn point(&self) -> Option<String> {
        let point = self.report.point?;
        Some(match point.skew_ms(self.unix_ms) {
            Some(ahead) => format!("{}, which is {} ahead: the clocks of the sites differ", time(point), age(ahead)),
            None => format!("{}, {} old", time(point), age(point.age_ms(self.unix_ms))),
        })
    }

    fn json(&self, spec: &Spec) -> Value {
        let Report { standing, term, owner, point, members, former_members, diverged, kept, fallback } = &self.report;
        let diverged = diverged.iter().map(|of| json!({ "volume": of.member, "bytes": of.bytes }));
        let kept = kept
            .iter()
            .map(|of| json!({ "volume": of.member, "snapshot": of.snapshot, "backup": of.backup.to_string() }));
        json!({
            "name": spec.name,
            "role": standing.map(role),
            "term": term,
            "primary": owner,
            "point": point.map(|point| point.id.to_string()),
            "pointUnixMs": point.map(|point| point.unix_ms),
            "volumes": members,
            "formerVolumes": former_members,
            "diverged": diverged.collect::<Value>(),
            "kept": kept.collect::<Value>(),
            "fallback": fallback,
            "sentBytes": self.sent_bytes,
            "fetchedBytes": self.fetched_bytes,
            "problem": self.result.as_ref().err().map(|failure| json!({ "code": failure.reason.code(), "message": failure.message })),
        })
    }
}

pub fn list(specs: &[Spec], format: Format) -> Result<()> {
    let role = |spec: &Spec| role(if spec.is_primary { Standing::Primary } else { Standing::Standby });
    if format.json {
        let json = |spec: &Spec| json!({ "name": spec.name, "requestedRole": role(spec), "volumes": spec.volumes });
        return print_json(&specs.iter().map(json).collect());
    }
    let row = |spec: &Spec| vec![spec.name.clone(), role(spec).to_owned(), spec.volumes.join(",")];
    print_table(&["NAME", "REQUESTED ROLE", "VOLUMES"], &specs.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

/// Prints what a command has achieved, or fails with what is in its way.
pub fn outcome(spec: &Spec, outcome: &Outcome, format: Format) -> Result<()> {
    let Outcome { report, sent_bytes, fetched_bytes, .. } = outcome;
    if let Some(fallback) = &report.fallback {
        print_error(&format!("warning: {fallback}"));
    }
    if let Err(failure) = &outcome.result {
        let is_away = !outcome.is_owner && !matches!(failure.reason, Reason::SourceNotReady | Reason::InvalidMirror);
        if !(is_away
            && report.standing == Some(Standing::Primary)
            && report.term <= spec.take_over_after
            && report.term.is_some())
        {
            bail!("{failure}{} ({})", remedy(spec, report, failure.reason), failure.reason);
        }
        print_error(&format!(
            "warning: the volumes can be used, but the takeover is not in the store, so the other cluster is not fenced; when \
             the store is back, run: holdfast mirror sync {}\n{failure}",
            spec.name
        ));
    }
    let moved = [("fetched", *fetched_bytes), ("sent", *sent_bytes)].into_iter().filter(|(_, bytes)| *bytes > 0);
    let moved: String = moved.map(|(verb, bytes)| format!("; {verb} {}", format_size(bytes))).collect();
    let (role, term) = (report.standing.map_or("", role), report.term.unwrap_or_default());
    let message = format!("{role} in term {term}, with the point of {}{moved}", outcome.point().unwrap_or_default());
    print_result(format, &message, &outcome.json(spec))
}

pub fn status(spec: &Spec, outcome: &Outcome, format: Format) -> Result<()> {
    if format.json {
        return print_json(&outcome.json(spec));
    }
    let Outcome { report, result, .. } = outcome;
    let primary = match &report.owner {
        _ if result.is_err() => "not known",
        Some(_) if outcome.is_owner => "this cluster",
        Some(owner) => owner,
        None => "none",
    };
    print_line!("role:     {}", report.standing.map_or("none yet", role));
    print_line!("term:     {}", report.term.map_or("none yet".to_owned(), |term| term.to_string()));
    print_line!("primary:  {primary}");
    print_line!("point:    {}", outcome.point().unwrap_or("none yet".into()));
    print_line!("volumes:  {}", report.members.join(", "));
    for name in &report.former_members {
        print_line!(
            "held:     {name}, which the last point does not have; to delete it: holdfast volume delete {name} --force"
        );
    }
    for kept in &report.kept {
        print_line!("kept:     {}@{}, and the backup {}", kept.member, kept.snapshot, kept.backup);
    }
    if let Some(failure) = outcome.problem(spec) {
        let advice = if result.is_ok() { remedy(spec, report, failure.reason) } else { String::new() };
        print_line!("problem:  {failure}{advice}");
    }
    Ok(())
}

/// Begins with a semicolon, unless the message of the reason has its remedy.
fn remedy(Spec { name, .. }: &Spec, report: &Report, reason: Reason) -> String {
    let term = report.term.unwrap_or_default();
    let force = format!("holdfast mirror promote {name} --take-over-after {term}");
    match reason {
        Reason::Diverged => format!(
            "\nto follow the primary:       holdfast mirror resync {name} --after {term}\nto continue with this data:  {force}"
        ),
        Reason::NoPoint if !report.diverged.is_empty() => format!(
            "\nto take over from the last point of the primary, first run: holdfast mirror resync {name} --after {term}"
        ),
        Reason::OtherPrimary if report.standing == Some(Standing::Fenced) => {
            format!("; to follow it, run: holdfast mirror demote {name}")
        }
        Reason::OtherPrimary => "; choose another name for the mirror, or create it with --standby".to_owned(),
        Reason::WaitingForRelease => {
            format!("; run `holdfast mirror demote {name}` there, or if it is lost, here: {force}")
        }
        Reason::SiteSetBack => format!(
            "\nto continue from that point:  holdfast mirror resync {name} --after {term}, then: holdfast mirror promote \
             {name}\nto continue with this data:   {force}"
        ),
        _ if is_store_away(reason) && report.standing == Some(Standing::Fenced) && report.kept.is_empty() => {
            format!("; to give up a demotion and use the volumes without the store, run: {force}")
        }
        Reason::Fenced => format!("; run: holdfast mirror sync {name}"),
        Reason::MembersInUse => "; detach them first".to_owned(),
        Reason::NameTaken => "; clone it if it is needed, and delete it".to_owned(),
        Reason::BackupGone | Reason::BackupDamaged if !matches!(report.standing, Some(Standing::Primary)) => {
            format!("; the next point of the primary repairs that; without a primary, run: {force}")
        }
        _ => String::new(),
    }
}

fn role(standing: Standing) -> &'static str {
    match standing {
        Standing::Primary => "primary",
        Standing::Standby => "standby",
        Standing::Fenced => "fenced",
    }
}

fn time(point: Held) -> String {
    let time = DateTime::from_timestamp_millis(point.unix_ms.cast_signed()).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Secs, true)
}

fn age(ms: u64) -> String {
    format_age(Duration::from_millis(ms))
}
