//! Creates, lists and deletes buckets.

use std::net::Ipv4Addr;

use holdfast_service_journal::row_key::{Prefix, Span};
use serde::{Deserialize, Serialize};

use crate::access::Rights;
use crate::action::Action;
use crate::appended;
use crate::error::{Code, Error, Result};
use crate::rows::{BUCKETS, CURRENT_SUMMARIES, FORMER_SUMMARIES};
use crate::settings::{ChangeSetting, PutConfiguration, Setting};
use crate::store::{Run, Store};
use crate::stored::{
    Access, Acl, Configuration, ConfigurationKind, Counted, Item, Millis, ObjectLock, PublicAccess, Tags, Taken,
};
pub use crate::stored::{Bucket, Usage, Versioning};

pub const BUCKETS_MAX: u64 = 10_000;

/// How the [`Bucket::tenant`] of a namespace begins.
pub const NAMESPACE_TENANT: &str = "namespace ";

impl Bucket {
    /// A name for all who share memory at a server: its namespace, or else the key that has created it, or else itself.
    pub fn tenant(&self) -> String {
        if !self.namespace.is_empty() {
            return format!("{NAMESPACE_TENANT}{}", self.namespace);
        }
        self.creator.clone().unwrap_or_else(|| format!("bucket {}", self.id))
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

    fn new_bucket(&mut self, name: &str, namespace: String) -> Result<Bucket> {
        check_name(name)?;
        Code::TooManyBuckets.unless(self.state.buckets < BUCKETS_MAX, "a store has at most 10,000 buckets")?;
        self.state.buckets += 1;
        let mut bucket = Bucket { id: self.new_id(), created: self.now(), namespace, ..Bucket::default() };
        if self.has_format_2() {
            bucket.extension.counted = Counted::All;
        }
        self.count_for_namespace(&bucket.namespace, Taken::default(), Taken::by(&bucket))?;
        Ok(bucket)
    }

    pub(crate) fn enable_lock(&self, bucket: &mut Bucket) -> Result<()> {
        let message = "the store does not allow Object Lock: its owner has to raise its longest retention above 0 days";
        Code::AccessDenied.unless(self.limits().retention_days != Some(0), message)?;
        bucket.versioning = Versioning::Enabled;
        bucket.lock = Some(ObjectLock::default());
        Ok(())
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
        self.count_for_namespace(&bucket.namespace, Taken::by(bucket), Taken::default())?;
        self.discard(Item::Bucket(bucket.id), bucket.usage.bytes)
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
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CreateBucket {
    pub name: String,
    pub has_lock: bool,
    #[serde(with = "appended")]
    pub settings: Vec<Setting>,
    #[serde(with = "appended")]
    pub tags: Tags,
}

impl Run for CreateBucket {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let access = self.provide(store)?;
        let has_format_2 = store.has_format_2();
        let present = store.bucket(&self.name)?.extension;
        let is_due = |setting: &&Setting| match setting {
            Setting::Acl(acl) => *acl != present.acl,
            // Every object belongs to the bucket anyway, so a program that cannot set this still starts.
            _ => access == Access::Owner && has_format_2,
        };
        for setting in self.settings.iter().filter(is_due) {
            ChangeSetting { bucket: self.name.clone(), setting: *setting }.run(store)?;
        }
        if self.tags.is_empty() {
            return Ok(());
        }
        let configuration = Some(Configuration::Tags(self.tags.clone()));
        PutConfiguration { bucket: self.name.clone(), kind: ConfigurationKind::Tags, configuration }.run(store)
    }
}

impl CreateBucket {
    /// Returns the access of the caller.
    fn provide(&self, store: &mut Store<'_>) -> Result<Access> {
        let rights = store.rights()?;
        Code::AccessDenied
            .unless(!matches!(rights, Rights::None), "a request without a signature creates no bucket")?;
        if let Some(bucket) = store.get(BUCKETS, &self.name)? {
            let taken =
                || Code::BucketAlreadyExists.with("somebody else has a bucket of this name: choose another one");
            let access = rights.on(&self.name, &bucket).filter(|access| *access >= Access::Write).ok_or_else(taken)?;
            Code::InvalidBucketState
                .unless(!self.has_lock || bucket.lock.is_some(), "the bucket exists, and has no Object Lock")?;
            return Ok(access);
        }
        let (id, key) = match rights {
            Rights::OfKey(id, key) if key.may_create_buckets => (id, key),
            _ => return Err(Code::AccessDenied.with("the access key may not create buckets")),
        };
        let mut bucket = Bucket { creator: Some(id), ..store.new_bucket(&self.name, String::new())? };
        bucket.extension.public_access = key.public_access;
        if self.has_lock {
            store.enable_lock(&mut bucket)?;
        }
        store.put(BUCKETS, &self.name, &bucket).map(|()| Access::Owner)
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
    /// `None`: as before.
    pub public_access: Option<PublicAccess>,
    pub is_released: bool,
}

impl Run for PutBucket {
    type Answer = Bucket;

    fn run(&self, store: &mut Store<'_>) -> Result<Bucket> {
        let former = if self.must_exist { Some(store.bucket(&self.name)?) } else { store.get(BUCKETS, &self.name)? };
        let mut bucket = match former.clone() {
            Some(bucket) => bucket,
            None => store.new_bucket(&self.name, self.namespace.clone())?,
        };
        let message = format!("the bucket {} exists, and belongs to somebody else", self.name);
        Code::BucketAlreadyExists.unless(bucket.namespace == self.namespace, &message)?;
        let public_access = self.public_access.unwrap_or(bucket.extension.public_access);
        if public_access != PublicAccess::None || self.is_released {
            store.require_format_2()?;
        }
        // What the bucket has already may stay. It has no effect while the store allows less.
        let allowed = store.limits().public_access;
        let is_allowed = public_access <= allowed.max(bucket.extension.public_access)
            && (!self.is_public || bucket.is_public || allowed > PublicAccess::None);
        let message = format!(
            "the store allows public access only up to {allowed:?}: its owner raises that with `allowPublic` of the S3Store, or \
             with --allow-public of `holdfast s3 set STORE`"
        );
        Code::AccessDenied.unless(is_allowed, &message)?;
        bucket.quota = self.quota;
        bucket.is_public = self.is_public;
        bucket.extension.public_access = public_access;
        bucket.extension.is_released = self.is_released;
        if self.has_lock && bucket.lock.is_none() {
            store.enable_lock(&mut bucket)?;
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
        let bucket = store.authorize(&self.name, Action::DeleteBucket)?.bucket;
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
    name: String,
    /// Earlier versions have only this.
    access: Access,
    #[serde(with = "appended")]
    action: Option<Action>,
}

impl GetBucket {
    /// It is refused unless the caller may do this.
    pub fn for_action(name: String, action: Action) -> GetBucket {
        GetBucket { name, access: action.access(), action: Some(action) }
    }
}

impl Run for GetBucket {
    type Answer = Bucket;

    fn run(&self, store: &mut Store<'_>) -> Result<Bucket> {
        let implied = if self.access == Access::Read { Action::GetBucketAcl } else { Action::PutObjectAcl };
        let bucket = store.authorize(&self.name, self.action.unwrap_or(implied))?.bucket;
        if bucket.extension.acl != Acl::Private {
            store.require_current_gateway()?;
        }
        Ok(bucket)
    }
}

/// All buckets, for an administrator.
#[derive(Debug, Serialize, Deserialize)]
pub struct DescribeBuckets;

impl Run for DescribeBuckets {
    type Answer = Vec<(String, Bucket)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        store.range(BUCKETS, &Span::ALL, usize::MAX)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListedBucket {
    id: u64,
    pub created: Millis,
    /// Earlier versions send and expect the other fields of a [`Bucket`] of the format 1.
    unused: (Option<String>, String, Versioning, Option<ObjectLock>, bool, Usage, Usage),
}

/// Those to which the caller has any access.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ListBuckets {
    pub prefix: String,
    pub after: String,
    pub limit: Option<usize>,
}

impl Run for ListBuckets {
    type Answer = Vec<(String, ListedBucket)>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let rights = store.rights()?;
        let mut buckets = Vec::new();
        if !matches!(rights, Rights::None) {
            store.visit_while(BUCKETS, &Span::within(&Prefix(&self.prefix)).after(&self.after), |name, bucket| {
                if rights.on(&name, &bucket).is_some() {
                    buckets.push((
                        name,
                        ListedBucket { id: bucket.id, created: bucket.created, unused: Default::default() },
                    ));
                }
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
        let guard = store.authorize(&self.bucket, Action::PutBucketVersioning)?;
        store.change_bucket(&guard, |_, bucket| bucket.set_versioning(self.is_enabled))
    }
}
