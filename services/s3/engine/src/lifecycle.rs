//! The rules by which objects, versions and uploads expire, and the daily scan that applies them.
//!
//! Each step of the scan reads and removes in one transaction, so nothing is removed for what it was earlier.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use holdfast_service_journal::row_key::{Encode, Span};
use serde::{Deserialize, Serialize};

use crate::error::{Code, Result};
use crate::locks;
use crate::rows::{BUCKETS, CONFIGURATIONS, CURRENT, FORMER, FORMER_SUMMARIES, SCAN, UPLOADS};
use crate::state::DAY;
use crate::store::{Run, Store};
use crate::stored::{Bucket, Configuration, ConfigurationKind, Millis, Object, Position, ScanStage, Version};
pub use crate::stored::{Expiry, Filter, Rule};

const RULES_MAX: usize = 1000;
const RULE_ID_CHARACTERS_MAX: usize = 255;
const KEPT_VERSIONS_MAX: u32 = 100;
/// An upload that has got no part for this long is aborted, unless a rule names another time.
const IDLE_UPLOAD_DAYS: u32 = 7;
const STEP_ROWS: usize = 100;

/// When a current version expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiration {
    pub at: Millis,
    pub rule: String,
}

/// The length of a day, and how often the scan runs.
#[derive(Clone, Copy)]
struct Calendar {
    day: Millis,
    period: Millis,
}

pub(crate) fn validate(rules: &[Rule]) -> Result<()> {
    let check = |holds, message| Code::InvalidArgument.unless(holds, message);
    check((1..=RULES_MAX).contains(&rules.len()), "a lifecycle has 1 to 1,000 rules")?;
    check(
        rules.iter().map(|rule| &rule.id).collect::<BTreeSet<_>>().len() == rules.len(),
        "two rules have the same ID",
    )?;
    for rule in rules {
        let days = [rule.noncurrent_days, rule.upload_days];
        let Filter { tags, larger_than, smaller_than, .. } = &rule.filter;
        check(rule.id.chars().count() <= RULE_ID_CHARACTERS_MAX, "the ID of a rule has at most 255 characters")?;
        check(rule.expiry.is_some() || days != [None; 2], "a rule needs an action")?;
        check(rule.expiry != Some(Expiry::Days(0)) && !days.contains(&Some(0)), "a number of days is at least 1")?;
        check(!matches!(rule.expiry, Some(Expiry::Date(at)) if !at.is_multiple_of(DAY)), "a date is at midnight UTC")?;
        check(rule.kept_versions <= Some(KEPT_VERSIONS_MAX), "a rule keeps at most 100 newer versions")?;
        let is_for_objects = rule.upload_days.is_none() && rule.expiry != Some(Expiry::LoneMarkers(true));
        let is_by_key = tags.is_empty() && larger_than.or(*smaller_than).is_none();
        check(is_for_objects || is_by_key, "a rule for uploads or delete markers filters only by a prefix")?;
    }
    Ok(())
}

impl Filter {
    /// A delete marker or an upload has neither tags nor a size.
    fn matches(&self, key: &str, object: Option<&Object>) -> bool {
        let has_tag = |(name, value)| object.is_some_and(|object| object.attributes.tags.get(name) == Some(value));
        key.starts_with(&self.prefix)
            && self.tags.iter().all(has_tag)
            && self.larger_than.is_none_or(|size| object.is_some_and(|object| object.size > size))
            && self.smaller_than.is_none_or(|size| object.is_some_and(|object| object.size < size))
    }
}

impl Calendar {
    const REAL: Calendar = Calendar { day: DAY, period: DAY };

    /// The first midnight when this many days have passed.
    fn after(self, since: Millis, days: u32) -> Millis {
        (since + u64::from(days) * self.day).next_multiple_of(self.period)
    }

    fn expiry_of(self, rule: &Rule, version: &Version) -> Option<Millis> {
        match rule.expiry? {
            Expiry::Days(days) => Some(self.after(version.head.modified, days)),
            Expiry::Date(at) => Some(at),
            Expiry::LoneMarkers(expires) => (expires && version.object.is_none()).then_some(0),
        }
    }
}

impl Store<'_> {
    pub(crate) fn expiration(&self, bucket: &Bucket, key: &str, version: &Version) -> Result<Option<Expiration>> {
        let Some(object) = version.object.as_ref().filter(|_| version.head.replaced.is_none()) else { return Ok(None) };
        let rules = self.rules(bucket)?.into_iter().filter(|rule| rule.filter.matches(key, Some(object)));
        let first = rules.filter_map(|rule| Some((Calendar::REAL.expiry_of(&rule, version)?, rule.id))).min();
        Ok(first.map(|(at, rule)| Expiration { at, rule }))
    }

    /// Those that are in force.
    fn rules(&self, bucket: &Bucket) -> Result<Vec<Rule>> {
        if bucket.extension.is_released {
            return Ok(Vec::new());
        }
        Ok(match self.get(CONFIGURATIONS, &(bucket.id, ConfigurationKind::Lifecycle as u8))? {
            Some(Configuration::Lifecycle(rules)) => rules.into_iter().filter(|rule| rule.is_enabled).collect(),
            _ => Vec::new(),
        })
    }

    fn calendar(&self) -> Calendar {
        let day = self.state.day();
        if day == DAY { Calendar::REAL } else { Calendar { day, period: day.div_ceil(10) } }
    }

    /// Returns where the scan of this bucket continues.
    fn scan_bucket(
        &mut self,
        bucket: &mut Bucket,
        stage: ScanStage,
        from: &[u8],
    ) -> Result<Option<(ScanStage, Vec<u8>)>> {
        let (rules, all) = (self.rules(bucket)?, Span::within(&bucket.id));
        let (span, mut last) = (Span { from: from.max(&all.from).to_vec(), to: all.to }, None);
        let next_stage = match stage {
            ScanStage::Uploads => {
                for ((id, key, sequence), upload) in self.range(UPLOADS, &span, STEP_ROWS)? {
                    let days =
                        rules.iter().filter(|rule| rule.filter.matches(&key, None)).filter_map(|rule| rule.upload_days);
                    let (since, days) =
                        days.min().map_or((upload.used, IDLE_UPLOAD_DAYS), |days| (upload.created, days));
                    if self.calendar().after(since, days) <= self.context.date {
                        self.abort_upload(bucket, &key, sequence, &upload)?;
                    }
                    last = Some((id, key, sequence).to_bytes());
                }
                (!rules.is_empty()).then_some(ScanStage::Former)
            }
            ScanStage::Former => {
                for (row, version) in self.range(FORMER, &span, STEP_ROWS)? {
                    if self.has_former_expired(bucket, &rules, &row.1, &version)? {
                        self.delete_and_promote_older(bucket, &row.1, &version)?;
                    }
                    last = Some(row.to_bytes());
                }
                Some(ScanStage::Current)
            }
            ScanStage::Current => {
                for (row, version) in self.range(CURRENT, &span, STEP_ROWS)? {
                    if self.has_expired(&rules, &row.1, &version) {
                        self.hide_key(bucket, &row.1)?;
                    }
                    last = Some(row.to_bytes());
                }
                None
            }
        };
        Ok(last.map(|last| (stage, [last, vec![0]].concat())).or(next_stage.map(|stage| (stage, Vec::new()))))
    }

    fn has_expired(&self, rules: &[Rule], key: &str, version: &Version) -> bool {
        let rules = rules.iter().filter(|rule| rule.filter.matches(key, version.object.as_ref()));
        rules.filter_map(|rule| self.calendar().expiry_of(rule, version)).any(|at| at <= self.context.date)
    }

    fn has_former_expired(&self, bucket: &Bucket, rules: &[Rule], key: &String, version: &Version) -> Result<bool> {
        let (versions, date) = (Span::within(&(bucket.id, key)), self.context.date);
        let Some(replaced) = version.head.replaced else {
            let older = versions.after(&(bucket.id, key, Reverse(version.head.sequence)));
            return Ok(self.has_expired(rules, key, version) && self.first(FORMER_SUMMARIES, &older)?.is_none());
        };
        let is_due = |rule: &&Rule| {
            rule.filter.matches(key, version.object.as_ref())
                && rule.noncurrent_days.is_some_and(|days| self.calendar().after(replaced, days) <= date)
        };
        let Some(kept) = rules.iter().filter(is_due).map(|rule| rule.kept_versions.unwrap_or(0) as usize).min() else {
            return Ok(false);
        };
        let newest = self.range(FORMER_SUMMARIES, &versions, if kept == 0 { 0 } else { kept + 1 })?;
        let mut kept = newest.iter().filter(|(_, it)| it.head.replaced.is_some()).take(kept);
        let is_unlocked = |object: &Object| locks::check_removal(&object.attributes, date, false).is_ok();
        Ok(kept.all(|(_, it)| it.head != version.head) && version.object.iter().all(is_unlocked))
    }
}

/// One step of the scan, if one is due. Returns whether more are.
#[derive(Debug, Serialize, Deserialize)]
pub struct ApplyLifecycle;

impl Run for ApplyLifecycle {
    type Answer = bool;

    fn run(&self, store: &mut Store<'_>) -> Result<bool> {
        let (mut scan, date) = (store.get(SCAN, &())?.unwrap_or_default(), store.context.date);
        if scan.position.is_none() && (date + 1..=date + store.calendar().period).contains(&scan.due) {
            return Ok(false);
        }
        if scan.position.is_none() {
            scan.due = (date + 1).next_multiple_of(store.calendar().period);
        }
        let position = scan.position.take().unwrap_or_default();
        if let Some((name, _)) = store.first(BUCKETS, &Span::ALL.from(&position.bucket))? {
            let Position { stage, from, .. } = if name == position.bucket { position } else { Position::default() };
            let next = store.change_bucket_beyond_quota(&store.guard(&name)?, |store, bucket| {
                store.scan_bucket(bucket, stage, &from)
            })?;
            scan.position = Some(match next {
                Some((stage, from)) => Position { bucket: name, stage, from },
                None => Position { bucket: name + "\0", ..Position::default() },
            });
        }
        store.put(SCAN, &(), &scan).map(|()| scan.position.is_some())
    }
}
