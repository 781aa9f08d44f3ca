//! Buckets, their quotas, and their configurations.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::access::Rights;
use crate::error::{Code, Error, Result};
use crate::lifecycle;
use crate::row_key::{Prefix, Span};
use crate::rows::{BUCKETS, CONFIGURATIONS, CURRENT_SUMMARIES, FORMER_SUMMARIES};
use crate::store::{Run, Store};
use crate::stored::{Access, Item, ObjectLock, encode};
pub use crate::stored::{Bucket, Configuration, ConfigurationKind, CorsRule, Tags, Usage, Versioning};

pub const BUCKETS_MAX: u64 = 10_000;
/// Requests of the bucket may read it.
const CONFIGURATION_BYTES_MAX: usize = 256 << 10;

impl Bucket {
    /// A usage that is above the quota may still fall.
    pub(crate) fn check_quota(&self, later: Usage) -> Result<()> {
        let exceeds = |quota: u64, now: u64, later: u64| quota > 0 && later > quota.max(now);
        for (unit, quota, now, later) in [
            ("bytes", self.quota.bytes, self.usage.bytes, later.bytes),
            ("objects", self.quota.objects, self.usage.objects, later.objects),
        ] {
            if exceeds(quota, now, later) {
                return Err(Code::QuotaExceeded.with(format!(
                    "the bucket has {now} {unit} with older versions and parts, and would have {later}, above its quota of \
                     {quota}: raise the quota, or delete objects"
                )));
            }
        }
        Ok(())
    }

    fn set_versioning(&mut self, is_enabled: bool) -> Result<()> {
        let message = "a bucket with Object Lock keeps its versioning";
        Code::InvalidBucketState.unless(is_enabled || self.lock.is_none(), message)?;
        self.versioning = if is_enabled { Versioning::Enabled } else { Versioning::Suspended };
        Ok(())
    }
}

impl Store<'_> {
    pub(crate) fn bucket(&self, name: &String) -> Result<Bucket> {
        self.get(BUCKETS, name)?.ok_or_else(|| no_bucket(name))
    }

    /// Also returns all that the caller may do there.
    pub(crate) fn bucket_for(&self, name: &String, needed: Access) -> Result<(Bucket, Access)> {
        let (rights, bucket) = (self.rights()?, self.bucket(name)?);
        let denied = || {
            let needed = format!("{needed:?}").to_lowercase();
            let who = if matches!(rights, Rights::None) { "a request without a signature" } else { "the access key" };
            Code::AccessDenied.with(format!("{who} lacks the access `{needed}` to the bucket {name}"))
        };
        let access = rights.on(name, &bucket).filter(|access| *access >= needed).ok_or_else(denied)?;
        Ok((bucket, access))
    }

    /// Stores what `change` makes of the bucket, if its quota allows that.
    pub(crate) fn change_bucket<T>(
        &mut self,
        name: &String,
        needed: Access,
        change: impl FnOnce(&mut Self, &mut Bucket, Access) -> Result<T>,
    ) -> Result<T> {
        let (former, access) = self.bucket_for(name, needed)?;
        let mut bucket = former.clone();
        let answer = change(self, &mut bucket, access)?;
        former.check_quota(bucket.usage)?;
        if bucket != former {
            self.put(BUCKETS, name, &bucket)?;
        }
        Ok(answer)
    }

    fn new_bucket(&mut self, name: &str) -> Result<Bucket> {
        check_name(name)?;
        Code::TooManyBuckets.unless(self.state.buckets < BUCKETS_MAX, "a store has at most 10,000 buckets")?;
        self.state.buckets += 1;
        Ok(Bucket { id: self.new_id(), created: self.now(), ..Bucket::default() })
    }

    /// Uploads that are under way do not keep it.
    fn remove_bucket(&mut self, name: &String, bucket: &Bucket, with_objects: bool) -> Result<()> {
        let rows = Span::within(&bucket.id);
        let is_empty =
            self.first(CURRENT_SUMMARIES, &rows)?.is_none() && self.first(FORMER_SUMMARIES, &rows)?.is_none();
        let why = if with_objects { "has Object Lock, and is not empty" } else { "is not empty" };
        let message = format!("the bucket {name} {why}: delete its objects with all their versions first");
        Code::BucketNotEmpty.unless(is_empty || with_objects && bucket.lock.is_none(), &message)?;
        self.state.buckets -= 1;
        self.delete(BUCKETS, name)?;
        self.discard(Item::Bucket(bucket.id))
    }
}

fn no_bucket(name: &str) -> Error {
    Code::NoSuchBucket.with(format!("the store has no bucket {name:.63}"))
}

fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label = |label: &str| !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_allowed);
    Code::InvalidBucketName.unless(
        (3..=63).contains(&name.len()) && name.split('.').all(is_label) && name.parse::<Ipv4Addr>().is_err(),
        "the name of a bucket is a host name of 3 to 63 lower-case letters, digits, hyphens and dots",
    )
}

/// It succeeds for a bucket that the caller may write to, since programs create their bucket at each start.
#[derive(Debug, Serialize, Deserialize)]
pub struct CreateBucket {
    pub name: String,
    pub has_lock: bool,
}

impl Run for CreateBucket {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let rights = store.rights()?;
        let creator = match &rights {
            Rights::OfKey(id, key) if key.may_create_buckets => Some(id.clone()),
            Rights::OfKey(..) | Rights::All => None,
            Rights::None => return Err(Code::AccessDenied.with("a request without a signature creates no bucket")),
        };
        if let Some(bucket) = store.get(BUCKETS, &self.name)? {
            let is_own = rights.on(&self.name, &bucket) >= Some(Access::Write);
            Code::BucketAlreadyExists.unless(is_own, "somebody else has a bucket of this name: choose another one")?;
            let message = "the bucket exists, and has no Object Lock";
            return Code::InvalidBucketState.unless(!self.has_lock || bucket.lock.is_some(), message);
        }
        Code::AccessDenied.unless(creator.is_some(), "the access key may not create buckets")?;
        let mut bucket = Bucket { creator, ..store.new_bucket(&self.name)? };
        if self.has_lock {
            (bucket.versioning, bucket.lock) = (Versioning::Enabled, Some(ObjectLock::default()));
        }
        store.put(BUCKETS, &self.name, &bucket)
    }
}

/// Creates or changes a bucket for an administrator.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PutBucket {
    pub name: String,
    pub must_exist: bool,
    pub namespace: String,
    pub quota: Usage,
    pub is_public: bool,
    pub is_versioned: Option<bool>,
    /// False keeps a lock that it has.
    pub has_lock: bool,
}

impl Run for PutBucket {
    type Answer = Bucket;

    fn run(&self, store: &mut Store<'_>) -> Result<Bucket> {
        let former = if self.must_exist { Some(store.bucket(&self.name)?) } else { store.get(BUCKETS, &self.name)? };
        let mut bucket = match former.clone() {
            Some(bucket) => bucket,
            None => Bucket { namespace: self.namespace.clone(), ..store.new_bucket(&self.name)? },
        };
        let message = format!("the bucket {} exists, and belongs to somebody else", self.name);
        Code::BucketAlreadyExists.unless(bucket.namespace == self.namespace, &message)?;
        (bucket.quota, bucket.is_public) = (self.quota, self.is_public);
        if self.has_lock && bucket.lock.is_none() {
            (bucket.versioning, bucket.lock) = (Versioning::Enabled, Some(ObjectLock::default()));
        }
        if let Some(is_enabled) = self.is_versioned.filter(|enabled| *enabled || bucket.versioning != Versioning::Never)
        {
            bucket.set_versioning(is_enabled)?;
        }
        if former.as_ref() != Some(&bucket) {
            store.put(BUCKETS, &self.name, &bucket)?;
        }
        Ok(bucket)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteBucket {
    pub name: String,
}

impl Run for DeleteBucket {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let (bucket, _) = store.bucket_for(&self.name, Access::Owner)?;
        let message = "the bucket belongs to a BucketClaim: delete that, with the deletionPolicy Delete";
        Code::AccessDenied.unless(bucket.namespace.is_empty(), message)?;
        store.remove_bucket(&self.name, &bucket, false)
    }
}

/// Deletes a bucket for an administrator.
#[derive(Debug, Serialize, Deserialize)]
pub struct DropBucket {
    pub name: String,
    pub with_objects: bool,
    /// A bucket of another one counts as missing.
    pub namespace: Option<String>,
}

impl Run for DropBucket {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let bucket = store.bucket(&self.name)?;
        if self.namespace.as_ref().is_some_and(|namespace| *namespace != bucket.namespace) {
            return Err(no_bucket(&self.name));
        }
        store.remove_bucket(&self.name, &bucket, self.with_objects)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GetBucket {
    pub name: String,
    pub access: Access,
}

impl Run for GetBucket {
    type Answer = Bucket;

    fn run(&self, store: &mut Store<'_>) -> Result<Bucket> {
        Ok(store.bucket_for(&self.name, self.access)?.0)
    }
}

/// Those to which the caller has any access.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ListBuckets {
    pub prefix: String,
    pub after: String,
    pub limit: Option<usize>,
}

impl Run for ListBuckets {
    type Answer = Vec<(String, Bucket)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let (rights, mut buckets) = (store.rights()?, Vec::new());
        if !matches!(rights, Rights::None) {
            store.visit_while(BUCKETS, &Span::within(&Prefix(&self.prefix)).after(&self.after), |name, bucket| {
                buckets.extend(rights.on(&name, &bucket).map(|_| (name, bucket)));
                Ok(Some(buckets.len()) != self.limit)
            })?;
        }
        Ok(buckets)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct SetVersioning {
    pub bucket: String,
    pub is_enabled: bool,
}

impl Run for SetVersioning {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        store.change_bucket(&self.bucket, Access::Owner, |_, bucket, _| bucket.set_versioning(self.is_enabled))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GetConfiguration {
    pub bucket: String,
    pub kind: ConfigurationKind,
}

impl Run for GetConfiguration {
    type Answer = Option<Configuration>;

    fn run(&self, store: &mut Store<'_>) -> Result<Option<Configuration>> {
        store.get(CONFIGURATIONS, &(store.bucket_for(&self.bucket, Access::Read)?.0.id, self.kind as u8))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PutConfiguration {
    pub bucket: String,
    pub kind: ConfigurationKind,
    /// Of that kind. `None` deletes it.
    pub configuration: Option<Configuration>,
}

impl Run for PutConfiguration {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let key = (store.bucket_for(&self.bucket, Access::Owner)?.0.id, self.kind as u8);
        let Some(configuration) = &self.configuration else { return store.delete(CONFIGURATIONS, &key) };
        if let Configuration::Lifecycle(rules) = configuration {
            lifecycle::validate(rules)?;
        }
        let is_short = encode(configuration).len() <= CONFIGURATION_BYTES_MAX;
        Code::InvalidArgument.unless(is_short, "the texts of a configuration have at most 256 KiB")?;
        store.put(CONFIGURATIONS, &key, configuration)
    }
}
