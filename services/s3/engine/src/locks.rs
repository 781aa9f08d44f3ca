//! Object Lock. A bucket with it always has versioning, so only the removal of a version can destroy data.

use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::error::{Code, Result};
use crate::state::DAY;
use crate::store::{Context, Run, Store};
use crate::stored::{Attributes, Bucket, Millis, Versioning};
pub use crate::stored::{Mode, ObjectLock, Period, Retention};

const DAYS_MAX: u64 = 36_525;
/// A client computes the end of a retention by its own clock.
const CLOCK_SKEW_MAX: Millis = 15 * 60 * 1000;

impl Period {
    fn days(self) -> u64 {
        match self {
            Period::Days(days) => days.into(),
            Period::Years(years) => (u64::from(years) * 1461).div_ceil(4),
        }
    }
}

impl ObjectLock {
    fn default_retention(self, now: Millis) -> Option<Retention> {
        self.default.map(|(mode, period)| Retention { mode, until: now + period.days() * DAY })
    }
}

impl Retention {
    fn binds(&self, date: Millis, bypasses_governance: bool) -> bool {
        self.until > date && !(self.mode == Mode::Governance && bypasses_governance)
    }
}

impl Store<'_> {
    pub(crate) fn check_retention_limit(&self, retention: Option<Retention>) -> Result<()> {
        let Some((retention, days)) = retention.zip(self.limits().retention_days) else { return Ok(()) };
        let message = format!(
            "the owner of the store allows a retention of at most {days} days: shorten that of the request, or the \
             default retention of the bucket"
        );
        Code::InvalidRetentionPeriod
            .unless(retention.until <= self.now() + u64::from(days) * DAY + CLOCK_SKEW_MAX, &message)
    }
}

/// # Errors
/// The bucket has no Object Lock.
pub fn check_enabled(has_lock: bool) -> Result<()> {
    Code::InvalidRequest.unless(has_lock, "the bucket has no Object Lock")
}

pub(crate) fn check_new(bucket: &Bucket, attributes: &Attributes) -> Result<()> {
    check_enabled(bucket.lock.is_some() || attributes.retention.is_none() && attributes.legal_hold.is_none())
}

pub(crate) fn apply_default(bucket: &Bucket, attributes: &mut Attributes, now: Millis) -> Result<()> {
    check_new(bucket, attributes)?;
    attributes.retention = attributes.retention.or(bucket.lock.and_then(|lock| lock.default_retention(now)));
    Ok(())
}

pub(crate) fn check_removal(attributes: &Attributes, date: Millis, bypasses_governance: bool) -> Result<()> {
    Code::AccessDenied.unless(attributes.legal_hold != Some(true), "the version has a legal hold")?;
    let is_retained = attributes.retention.is_some_and(|retention| retention.binds(date, bypasses_governance));
    Code::AccessDenied.unless(!is_retained, "the version is locked until the end of its retention")
}

pub(crate) fn check_change(
    former: Option<Retention>,
    later: Option<Retention>,
    context: &Context,
    bypasses_governance: bool,
) -> Result<()> {
    let is_ahead = later.is_none_or(|later| later.until > context.now);
    Code::InvalidArgument.unless(is_ahead, "a retention has to end in the future")?;
    let Some(former) = former.filter(|former| former.binds(context.date, bypasses_governance)) else { return Ok(()) };
    let is_extended = later.is_some_and(|later| later.mode == former.mode && later.until >= former.until);
    Code::AccessDenied.unless(is_extended, "the retention of the version can only be extended, in the same mode")
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SetObjectLock {
    pub bucket: String,
    pub lock: ObjectLock,
}

impl Run for SetObjectLock {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let guard = store.authorize(&self.bucket, Action::PutBucketObjectLockConfiguration)?;
        store.change_bucket(&guard, |store, bucket| {
            let is_valid = self.lock.default.is_none_or(|(_, period)| (1..=DAYS_MAX).contains(&period.days()));
            Code::InvalidRetentionPeriod.unless(is_valid, "a default retention is one day to 100 years")?;
            let is_versioned = bucket.versioning == Versioning::Enabled;
            Code::InvalidBucketState.unless(is_versioned, "Object Lock needs versioning: enable that first")?;
            if bucket.lock.is_none() {
                let message = format!(
                    "a client cannot enable Object Lock in a bucket that it was given: set `objectLock` of the BucketClaim, or run \
                     `holdfast s3 bucket set STORE {} --object-lock`",
                    self.bucket
                );
                Code::AccessDenied.unless(bucket.creator.is_some(), &message)?;
                store.enable_lock(bucket)?;
            }
            store.check_retention_limit(self.lock.default_retention(store.now()))?;
            bucket.lock = Some(self.lock);
            Ok(())
        })
    }
}
