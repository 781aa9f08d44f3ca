//! What clients configure for a bucket.

use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::error::{Code, Result};
use crate::guard::Guard;
use crate::lifecycle;
pub use crate::policy::POLICY_BYTES_MAX;
use crate::policy::Policy;
use crate::rows::{CONFIGURATIONS, KEY_NAMES};
use crate::store::{Run, Store};
pub use crate::stored::{
    Acl, Configuration, ConfigurationKind, CorsRule, Ownership, PublicAccess, PublicAccessBlock, Tags,
};
use crate::stored::{Bucket, encode};

/// Requests of the bucket may read it.
const CONFIGURATION_BYTES_MAX: usize = 256 << 10;
/// A bucket above its quota still gets a policy, or lifecycle rules up to this length.
const BEYOND_QUOTA_BYTES_MAX: usize = POLICY_BYTES_MAX + 8;
/// The same while the index is crowded, so that the buckets of one namespace cannot fill it.
const CROWDED_BYTES_MAX: usize = 1 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub struct GetConfiguration {
    pub bucket: String,
    pub kind: ConfigurationKind,
}

impl Run for GetConfiguration {
    type Answer = Option<Configuration>;

    fn run(&self, store: &mut Store<'_>) -> Result<Option<Configuration>> {
        let action = match self.kind {
            ConfigurationKind::Cors => Action::GetBucketCORS,
            ConfigurationKind::Lifecycle => Action::GetLifecycleConfiguration,
            ConfigurationKind::Tags => Action::GetBucketTagging,
            ConfigurationKind::Policy => Action::GetBucketPolicy,
        };
        store.get(CONFIGURATIONS, &(store.authorize(&self.bucket, action)?.bucket.id, self.kind as u8))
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
        let action = match self.kind {
            ConfigurationKind::Cors => Action::PutBucketCORS,
            ConfigurationKind::Lifecycle => Action::PutLifecycleConfiguration,
            ConfigurationKind::Tags => Action::PutBucketTagging,
            ConfigurationKind::Policy if self.configuration.is_none() => Action::DeleteBucketPolicy,
            ConfigurationKind::Policy => Action::PutBucketPolicy,
        };
        let guard = store.authorize(&self.bucket, action)?;
        match &self.configuration {
            Some(Configuration::Lifecycle(rules)) => lifecycle::validate(rules)?,
            Some(Configuration::Policy(text)) => check_policy(store, &guard, text)?,
            _ => {}
        }
        let bytes = encode(&self.configuration).len();
        Code::InvalidArgument
            .unless(bytes <= CONFIGURATION_BYTES_MAX, "the texts of a configuration have at most 256 KiB")?;
        let change = |store: &mut Store<'_>, bucket: &mut Bucket| {
            if self.kind == ConfigurationKind::Policy {
                bucket.extension.has_policy = self.configuration.is_some();
            }
            let key = (bucket.id, self.kind as u8);
            match &self.configuration {
                Some(configuration) => store.put(CONFIGURATIONS, &key, configuration),
                None => store.delete(CONFIGURATIONS, &key),
            }
        };
        let bytes_max = if store.is_index_crowded() { CROWDED_BYTES_MAX } else { BEYOND_QUOTA_BYTES_MAX };
        if matches!(self.kind, ConfigurationKind::Lifecycle | ConfigurationKind::Policy) && bytes <= bytes_max {
            return store.change_bucket_beyond_quota(&guard, change);
        }
        store.change_bucket(&guard, change)
    }
}

fn check_policy(store: &mut Store<'_>, guard: &Guard<'_>, text: &str) -> Result<()> {
    store.require_format_2()?;
    let policy = Policy::parse(text)?;
    let public_access = policy.validate(&guard.name)?;
    for name in policy.key_names() {
        if store.get(KEY_NAMES, name)?.is_none() {
            return Err(Code::MalformedPolicy.with(format!(
                "the policy names the key {name:.400}, which the store does not have; that of a claim is NAMESPACE/CLAIM/KEY"
            )));
        }
    }
    let is_blocked = guard.block().blocks_policy && policy.is_public();
    Code::AccessDenied.unless(!is_blocked, "the public access block of the bucket has BlockPublicPolicy")?;
    guard.check_public_access(public_access)
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeSetting {
    pub bucket: String,
    pub setting: Setting,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Setting {
    Acl(Acl),
    Block(Option<PublicAccessBlock>),
    Ownership(Option<Ownership>),
    TransitionMinimumVaries(bool),
}

impl Run for ChangeSetting {
    type Answer = ();

    fn run(&self, store: &mut Store<'_>) -> Result<()> {
        let action = match self.setting {
            Setting::Acl(_) => Action::PutBucketAcl,
            Setting::Block(_) => Action::PutBucketPublicAccessBlock,
            Setting::Ownership(_) => Action::PutBucketOwnershipControls,
            Setting::TransitionMinimumVaries(_) => Action::PutLifecycleConfiguration,
        };
        let guard = store.authorize(&self.bucket, action)?;
        store.require_format_2()?;
        store.change_bucket(&guard, |_, Bucket { extension, .. }| {
            match self.setting {
                Setting::Acl(acl) => {
                    guard.check_new_acl(
                        acl,
                        if acl == Acl::PublicReadWrite { PublicAccess::Write } else { PublicAccess::List },
                    )?;
                    extension.acl = acl;
                }
                Setting::Block(block) => extension.block = block,
                Setting::Ownership(ownership) => {
                    let keeps_acl = ownership != Some(Ownership::BucketOwnerEnforced) || extension.acl == Acl::Private;
                    let message = "BucketOwnerEnforced turns ACLs off: make that of the bucket private first";
                    Code::InvalidBucketAclWithObjectOwnership.unless(keeps_acl, message)?;
                    extension.ownership = ownership;
                }
                Setting::TransitionMinimumVaries(varies) => extension.transition_minimum_varies = varies,
            }
            Ok(())
        })
    }
}

/// Returns whether the bucket is public.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetPolicyStatus {
    pub bucket: String,
}

impl Run for GetPolicyStatus {
    type Answer = bool;

    fn run(&self, store: &mut Store<'_>) -> Result<bool> {
        Ok(store.authorize(&self.bucket, Action::GetBucketPolicyStatus)?.is_public())
    }
}
