//! [`Guard`]: decides what one caller may do in one bucket. Every call asks anew, so a change of rights holds at once.
//!
//! A denial in the policy overrules all else. Otherwise the access of the key allows an action, or a statement that names the
//! key, or a grant to everybody. The last counts only as far as the bucket and the store allow it now.

use std::borrow::Cow;

use crate::access::Rights;
use crate::action::Action;
use crate::error::{Code, Error, Result, damaged};
use crate::origin::{Fact, Facts};
use crate::policy::question::{Effort, Question};
use crate::policy::{Policy, Verdict};
use crate::rows::CONFIGURATIONS;
use crate::store::Store;
use crate::stored::{
    Access, Acl, Attributes, Bucket, Configuration, ConfigurationKind, Millis, Ownership, PublicAccess,
    PublicAccessBlock,
};

pub(crate) struct Guard<'a> {
    /// As the call has found it.
    pub bucket: Bucket,
    pub name: String,
    pub policy: Option<Policy>,
    key_name: Option<String>,
    /// That of the key, without the policy.
    pub access: Option<Access>,
    allowed_by_store: PublicAccess,
    facts: Cow<'a, Facts>,
    now: Millis,
    effort: Effort,
}

/// What an action concerns.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub key: &'a str,
    /// Those of the version that exists.
    pub attributes: Option<&'a Attributes>,
}

impl Subject<'_> {
    pub const BUCKET: Subject<'static> = Subject { key: "", attributes: None };
}

impl<'a> Store<'a> {
    /// It has not allowed anything yet.
    pub(crate) fn guard(&self, name: &String) -> Result<Guard<'a>> {
        let rights = self.rights()?;
        let bucket = self.bucket(name)?;
        let mut policy = None;
        if bucket.extension.has_policy && !matches!(rights, Rights::All) {
            self.require_current_gateway()?;
            let Some(Configuration::Policy(text)) =
                self.get(CONFIGURATIONS, &(bucket.id, ConfigurationKind::Policy as u8))?
            else {
                return Err(damaged(format_args!("the policy of {name} is missing")));
            };
            policy = Some(Policy::parse(&text)?);
        }
        Ok(Guard {
            access: rights.on(name, &bucket),
            key_name: if let Rights::OfKey(_, key) = rights { Some(key.name) } else { None },
            name: name.clone(),
            bucket,
            policy,
            allowed_by_store: self.limits().public_access,
            facts: self.circumstances.map(|circumstances| Cow::Borrowed(&circumstances.facts)).unwrap_or_default(),
            now: self.context.now,
            effort: Effort::default(),
        })
    }

    /// For an action on the bucket itself.
    pub(crate) fn authorize(&self, name: &String, action: Action) -> Result<Guard<'a>> {
        let guard = self.guard(name)?;
        guard.require(action, Subject::BUCKET)?;
        Ok(guard)
    }

    /// For an action that does not need the current object. That is read only if a policy can ask for its tags.
    pub(crate) fn authorize_on_key(&self, guard: &Guard<'_>, action: Action, key: &String) -> Result<()> {
        let current = if guard.policy.is_some() { self.current(&guard.bucket, key)? } else { None };
        guard.require(action, Subject { key, attributes: current.as_ref().and_then(|version| version.attributes()) })
    }
}

impl Guard<'_> {
    pub fn allows(&self, action: Action, subject: Subject<'_>) -> Result<bool> {
        Ok(self.concludes(self.verdict(action, subject)?, action, subject))
    }

    pub fn require(&self, action: Action, subject: Subject<'_>) -> Result<()> {
        let verdict = self.verdict(action, subject)?;
        if self.concludes(verdict, action, subject) { Ok(()) } else { Err(self.refusal(verdict, action)) }
    }

    /// Checks what a new object gets beside its data. The caller may write it.
    pub fn require_for_attributes(&self, key: &str, attributes: &Attributes) -> Result<()> {
        let subject = Subject { key, attributes: None };
        let require_beside_write =
            if self.acl_allows(Action::PutObject, subject) { Guard::require_no_denial } else { Guard::require };
        if !attributes.tags.is_empty() {
            require_beside_write(self, Action::PutObjectTagging, subject)?;
        }
        if attributes.acl() != Acl::Private {
            self.check_new_acl(attributes.acl(), PublicAccess::Get)?;
            require_beside_write(self, Action::PutObjectAcl, subject)?;
        }
        if attributes.retention.is_some() {
            self.require(Action::PutObjectRetention, subject)?;
        }
        if attributes.legal_hold.is_some() {
            self.require(Action::PutObjectLegalHold, subject)?;
        }
        Ok(())
    }

    /// `needed`: what it would give to everybody.
    pub fn check_new_acl(&self, acl: Acl, needed: PublicAccess) -> Result<()> {
        if acl == Acl::Private {
            return Ok(());
        }
        let message = "the bucket has the ownership BucketOwnerEnforced, which turns ACLs off: use a policy";
        Code::AccessControlListNotSupported.unless(self.has_acls(), message)?;
        Code::AccessDenied
            .unless(!self.block().blocks_acls, "the public access block of the bucket has BlockPublicAcls")?;
        self.check_public_access(needed)
    }

    pub fn check_public_access(&self, needed: PublicAccess) -> Result<()> {
        let value = format!("{needed:?}").to_lowercase();
        let (who, kind, command) = if needed > self.allowed_by_store {
            ("store", "S3Store", "holdfast s3 set STORE".to_owned())
        } else if needed > self.allowed_public_access() {
            ("bucket", "BucketClaim", format!("holdfast s3 bucket set STORE {}", self.name))
        } else {
            return Ok(());
        };
        Err(Code::AccessDenied.with(format!(
            "the {who} does not allow this public access: give its {kind} `allowPublic: {needed:?}`, or run \
             `{command} --allow-public {value}`"
        )))
    }

    /// Whether anybody has any access to the bucket as a whole.
    pub fn is_public(&self) -> bool {
        let has_public_policy = self.bucket.is_public || self.policy.as_ref().is_some_and(Policy::is_public);
        self.allowed_public_access() > PublicAccess::None
            && (has_public_policy || self.bucket.extension.acl != Acl::Private)
    }

    pub fn block(&self) -> PublicAccessBlock {
        self.bucket.extension.block.unwrap_or_default()
    }

    pub fn facts_of_new_object(&self) -> Facts {
        self.facts.iter().filter(|(fact, _)| fact.describes_new_object()).cloned().collect()
    }

    /// Replaces the facts of the request that `is_replaced` selects.
    pub fn replace_facts(&mut self, is_replaced: impl Fn(&Fact) -> bool, facts: &[(Fact, String)]) {
        if self.policy.is_some() {
            self.facts.to_mut().retain(|(fact, _)| !is_replaced(fact));
            self.facts.to_mut().extend_from_slice(facts);
        }
    }

    fn verdict(&self, action: Action, subject: Subject<'_>) -> Result<Verdict> {
        let Some(policy) = &self.policy else { return Ok(Verdict::Silent) };
        // An owner cannot lock itself out.
        let repairs_policy =
            matches!(action, Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy);
        if repairs_policy && self.access == Some(Access::Owner) {
            return Ok(Verdict::Silent);
        }
        let resource = if action.concerns_object() { &format!("{}/{}", self.name, subject.key) } else { &self.name };
        let judge = |action| {
            policy.judge(&Question {
                key_name: self.key_name.as_deref(),
                action,
                resource,
                facts: &self.facts,
                existing_tags: subject.attributes.map(|attributes| &attributes.tags),
                now: self.now,
                effort: &self.effort,
            })
        };
        // Naming a version avoids no denial.
        if let Some(plain_action) = action.without_version()
            && judge(plain_action)? == Verdict::Denies
        {
            return Ok(Verdict::Denies);
        }
        judge(action)
    }

    fn concludes(&self, verdict: Verdict, action: Action, subject: Subject<'_>) -> bool {
        if verdict == Verdict::Denies {
            return false;
        }
        if self.access >= Some(action.access()) || verdict == Verdict::AllowsKey && !self.bucket.extension.is_released {
            return true;
        }
        if action.public_access().is_none_or(|needed| needed > self.allowed_public_access()) {
            return false;
        }
        let is_for_everybody =
            verdict == Verdict::AllowsEverybody || self.bucket.is_public && action == Action::GetObject;
        verdict == Verdict::AllowsNetwork
            || is_for_everybody && !self.block().restricts_policy
            || self.acl_allows(action, subject)
    }

    fn acl_allows(&self, action: Action, subject: Subject<'_>) -> bool {
        let bucket_acl = self.bucket.extension.acl;
        let lets_read = |acl| acl != Acl::Private && (acl != Acl::AuthenticatedRead || self.key_name.is_some());
        match action {
            _ if self.block().ignores_acls || !self.has_acls() => false,
            Action::GetObject | Action::GetObjectVersion => {
                subject.attributes.map(Attributes::acl).is_some_and(lets_read)
            }
            Action::ListBucket | Action::ListBucketVersions | Action::ListBucketMultipartUploads => {
                lets_read(bucket_acl)
            }
            Action::PutObject | Action::DeleteObject | Action::AbortMultipartUpload => {
                bucket_acl == Acl::PublicReadWrite
            }
            _ => false,
        }
    }

    fn has_acls(&self) -> bool {
        self.bucket.extension.ownership != Some(Ownership::BucketOwnerEnforced)
    }

    fn allowed_public_access(&self) -> PublicAccess {
        if self.bucket.extension.is_released {
            return PublicAccess::None;
        }
        let implied = if self.bucket.is_public { PublicAccess::Get } else { PublicAccess::None };
        self.bucket.extension.public_access.max(implied).min(self.allowed_by_store)
    }

    pub fn require_no_denial(&self, action: Action, subject: Subject<'_>) -> Result<()> {
        match self.verdict(action, subject)? {
            Verdict::Denies => Err(self.refusal(Verdict::Denies, action)),
            _ => Ok(()),
        }
    }

    fn refusal(&self, verdict: Verdict, action: Action) -> Error {
        let name = &self.name;
        if verdict == Verdict::Denies {
            return Code::AccessDenied.with(format!("the policy of the bucket {name} denies {}", action.name()));
        }
        let who = if self.key_name.is_none() { "a request without a signature" } else { "the access key" };
        let needed = format!("{:?}", action.access()).to_lowercase();
        Code::AccessDenied
            .with(format!("{who} lacks the access `{needed}` to the bucket {name}, which {} needs", action.name()))
    }
}
