//! What a bucket and a namespace take, in data and in rows of the index, and the limits of that.

use std::collections::BTreeMap;

use holdfast_service_journal::row_key::Span;
use serde::{Deserialize, Serialize};

use crate::error::{Code, Result};
use crate::guard::Guard;
use crate::rows::{BUCKETS, NAMESPACES};
use crate::store::{Run, Store};
pub use crate::stored::Limits;
use crate::stored::{Bucket, Counted, Taken};

/// Rows up to this size and a sixteenth of a quota are free, so that objects from 4 KiB on can fill all of it.
const FREE_ROW_BYTES: u64 = 256 << 10;
const FREE_ROWS_DIVISOR: u64 = 16;
/// From this usage of the index on, a quota gives no larger part of the index than it is of the store.
const CROWDED_PERCENT: u64 = 75;
/// A tenth of those of a store.
const NAMESPACE_BUCKETS_MAX: u64 = 1000;
const STEP_ROWS: usize = 2000;

impl Taken {
    pub(crate) fn by(bucket: &Bucket) -> Taken {
        Taken { bytes: bucket.usage.bytes, row_bytes: bucket.extension.row_bytes, buckets: 1 }
    }

    fn replacing(self, former: Taken, later: Taken) -> Taken {
        Taken {
            bytes: (self.bytes + later.bytes).saturating_sub(former.bytes),
            row_bytes: (self.row_bytes + later.row_bytes).saturating_sub(former.row_bytes),
            buckets: (self.buckets + later.buckets).saturating_sub(former.buckets),
        }
    }

    fn charged_bytes(self, quota: u64) -> u64 {
        self.bytes + self.row_bytes.saturating_sub(FREE_ROW_BYTES + quota / FREE_ROWS_DIVISOR)
    }
}

impl Store<'_> {
    /// Stores what `change` makes of the bucket, if its quotas allow that. Every change of a bucket's rows passes here.
    pub(crate) fn change_bucket<T>(
        &mut self,
        guard: &Guard<'_>,
        change: impl FnOnce(&mut Self, &mut Bucket) -> Result<T>,
    ) -> Result<T> {
        self.change_bucket_beyond_quota(guard, |store, bucket| {
            let answer = change(store, bucket)?;
            store.count_changed_rows(bucket);
            store.check_quotas(&guard.bucket, bucket)?;
            Ok(answer)
        })
    }

    /// For changes that free space or withdraw rights, and add only a few rows for that.
    pub(crate) fn change_bucket_beyond_quota<T>(
        &mut self,
        guard: &Guard<'_>,
        change: impl FnOnce(&mut Self, &mut Bucket) -> Result<T>,
    ) -> Result<T> {
        let mut bucket = guard.bucket.clone();
        let answer = change(self, &mut bucket)?;
        self.count_changed_rows(&mut bucket);
        if bucket != guard.bucket {
            self.count_for_namespace(&bucket.namespace, Taken::by(&guard.bucket), Taken::by(&bucket))?;
            self.put(BUCKETS, &guard.name, &bucket)?;
        }
        Ok(answer)
    }

    /// A usage that is above a quota may still fall.
    pub(crate) fn check_quotas(&self, former: &Bucket, later: &Bucket) -> Result<()> {
        let quota = former.quota;
        if quota.objects > 0 && later.usage.objects > quota.objects.max(former.usage.objects) {
            return Err(Code::QuotaExceeded.with(format!(
                "the bucket has {} objects with older versions, and would have {}, above its quota of {}: raise the quota, or \
                 delete objects",
                former.usage.objects, later.usage.objects, quota.objects
            )));
        }
        if quota.bytes > 0 {
            self.check_quota("the bucket", quota.bytes, Taken::by(former), Taken::by(later))?;
        }
        if let Some(quota) = self.namespace_quota(&former.namespace) {
            let taken = self.get(NAMESPACES, &former.namespace)?.unwrap_or_default();
            self.check_quota("the namespace", quota, taken, taken.replacing(Taken::by(former), Taken::by(later)))?;
        }
        Ok(())
    }

    /// Whether the bucket may get rows that it can do without.
    pub(crate) fn has_room_for_rows(&self, bucket: &Bucket) -> Result<bool> {
        let mut later = bucket.clone();
        later.extension.row_bytes += 1;
        match self.check_quotas(bucket, &later) {
            Err(error) if error.code == Code::QuotaExceeded => Ok(false),
            outcome => outcome.map(|()| !self.is_index_crowded()),
        }
    }

    pub(crate) fn namespace_quota(&self, namespace: &str) -> Option<u64> {
        Some(self.limits().namespace_bytes).filter(|quota| *quota > 0 && !namespace.is_empty())
    }

    pub(crate) fn count_for_namespace(&mut self, namespace: &String, former: Taken, later: Taken) -> Result<()> {
        if self.namespace_quota(namespace).is_none() {
            return Ok(());
        }
        let taken = self.get(NAMESPACES, namespace)?.unwrap_or_default().replacing(former, later);
        let has_room = later.buckets <= former.buckets || taken.buckets <= NAMESPACE_BUCKETS_MAX;
        Code::TooManyBuckets.unless(has_room, "a namespace with a quota must not have more than 1,000 buckets")?;
        if taken.buckets == 0 { self.delete(NAMESPACES, namespace) } else { self.put(NAMESPACES, namespace, &taken) }
    }

    /// What the table of the namespaces has to be.
    pub(crate) fn sum_up_namespaces(&self) -> Result<BTreeMap<String, Taken>> {
        let mut sums = BTreeMap::<String, Taken>::new();
        self.visit_while(BUCKETS, &Span::ALL, |_, bucket| {
            if self.namespace_quota(&bucket.namespace).is_some() {
                let sum = sums.entry(bucket.namespace.clone()).or_default();
                *sum = sum.replacing(Taken::default(), Taken::by(&bucket));
            }
            Ok(true)
        })?;
        Ok(sums)
    }

    fn count_changed_rows(&mut self, bucket: &mut Bucket) {
        let extension = &mut bucket.extension;
        for (_, bytes) in self.changed_bucket_rows.drain(..).filter(|(key, _)| extension.counted.includes(key)) {
            extension.row_bytes = extension.row_bytes.saturating_add_signed(bytes);
        }
    }

    fn check_quota(&self, who: &str, quota: u64, former: Taken, later: Taken) -> Result<()> {
        let Taken { bytes, row_bytes, .. } = former;
        let charged_bytes = later.charged_bytes(quota);
        if charged_bytes > quota.max(former.charged_bytes(quota)) {
            return Err(Code::QuotaExceeded.with(format!(
                "{who} has {bytes} bytes with older versions and parts, and {row_bytes} in the index. It would count as \
                 {charged_bytes}, above its quota of {quota}: raise the quota, or delete objects, versions and uploads"
            )));
        }
        let own_part =
            u128::from(self.context.index_quota_bytes) * u128::from(quota) / u128::from(self.state.size_bytes().max(1));
        if self.is_index_crowded() && later.row_bytes > row_bytes && u128::from(later.row_bytes) > own_part {
            return Err(Code::QuotaExceeded.with(format!(
                "the index of the store is nearly full, and {who} has {row_bytes} bytes in it, more than its part: grow the \
                 index, raise the quota, or delete objects, versions and uploads"
            )));
        }
        Ok(())
    }

    pub(crate) fn is_index_crowded(&self) -> bool {
        self.state.index_bytes * 100 >= self.context.index_quota_bytes * CROWDED_PERCENT
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SetLimits(pub Limits);

impl Run for SetLimits {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        if store.limits() == self.0 {
            return Ok(());
        }
        store.require_format_2()?.limits = self.0;
        store.save_state();
        for (namespace, _) in store.range(NAMESPACES, &Span::ALL, usize::MAX)? {
            store.delete(NAMESPACES, &namespace)?;
        }
        store.sum_up_namespaces()?.iter().try_for_each(|(namespace, taken)| store.put(NAMESPACES, namespace, taken))
    }
}

/// One step of counting the rows of the buckets from the format 1. Returns whether more are due.
#[derive(Debug, Serialize, Deserialize)]
pub struct CountRows;

impl Run for CountRows {
    type Answer = bool;

    fn run(&self, store: &mut Store<'_>) -> Result<bool> {
        let Some(from) = store.extension.as_ref().and_then(|extension| extension.uncounted_from.clone()) else {
            return Ok(false);
        };
        let next = match store.first(BUCKETS, &Span::ALL.from(&from))? {
            Some((name, bucket)) if bucket.extension.counted == Counted::All => Some(name + "\0"),
            Some((name, _)) => {
                store.change_bucket_beyond_quota(&store.guard(&name)?, count_some_rows)?;
                Some(name)
            }
            None => None,
        };
        store.require_format_2()?.uncounted_from = next;
        store.save_state();
        Ok(true)
    }
}

fn count_some_rows(store: &mut Store<'_>, bucket: &mut Bucket) -> Result<()> {
    let extension = &mut bucket.extension;
    let Counted::Below(from) = std::mem::replace(&mut extension.counted, Counted::All) else { return Ok(()) };
    let mut rows = 0;
    store.visit_bucket_rows(bucket.id, &from, |key, bytes| {
        if rows == STEP_ROWS {
            extension.counted = Counted::Below(key.to_vec());
            return false;
        }
        rows += 1;
        extension.row_bytes += bytes;
        true
    })
}
