//! Deletes objects and versions.

use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::error::{Code, Result};
use crate::guard::{Guard, Subject};
use crate::locks;
use crate::objects::SEARCHED_VERSIONS_MAX;
use crate::store::{Run, Store};
use crate::stored::{Bucket, Conditions, Version, Versioning};
use crate::versions::VersionId;

/// The deletions of one call. A gateway makes several calls for more.
pub const DELETIONS_MAX: usize = 100;

#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteObjects {
    pub bucket: String,
    /// At most [`DELETIONS_MAX`].
    pub deletions: Vec<Deletion>,
    pub bypasses_governance: bool,
}

/// It succeeds if there is nothing to delete, whatever its conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Deletion {
    pub key: String,
    pub version: Option<VersionId>,
    pub conditions: Conditions,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deleted {
    /// A delete marker was added or removed.
    pub is_marker: bool,
    pub version: Option<VersionId>,
}

impl Run for DeleteObjects {
    type Answer = Vec<Result<Deleted>>;

    fn run(&self, store: &mut Store<'_>) -> Result<Self::Answer> {
        let guard = store.guard(&self.bucket)?;
        // Only a policy can give different rights for the keys.
        if guard.policy.is_none() {
            guard.require(Action::DeleteObject, Subject::BUCKET)?;
        }
        store.change_bucket_beyond_quota(&guard, |store, bucket| {
            let delete = |deletion: &Deletion| {
                let outcome = match deletion.version {
                    Some(id) => self.delete_version(store, &guard, bucket, deletion, id),
                    None => delete_current(store, &guard, bucket, deletion),
                };
                match outcome {
                    // Only these come before any change.
                    Err(error) if !matches!(error.code, Code::AccessDenied | Code::PreconditionFailed) => Err(error),
                    outcome => Ok(outcome),
                }
            };
            self.deletions.iter().map(delete).collect()
        })
    }
}

impl DeleteObjects {
    fn delete_version(
        &self,
        store: &mut Store<'_>,
        guard: &Guard<'_>,
        bucket: &mut Bucket,
        Deletion { key, conditions, .. }: &Deletion,
        id: VersionId,
    ) -> Result<Deleted> {
        let version = store.version(bucket, key, Some(id))?;
        let subject = Subject { key, attributes: version.as_ref().and_then(Version::attributes) };
        guard.require(Action::DeleteObject.with_version(bucket.versioning != Versioning::Never), subject)?;
        let Some(version) = &version else { return Ok(Deleted { is_marker: false, version: Some(id) }) };
        if let Some((object, modified)) = version.object_and_time() {
            conditions.judge_change(Some((object, modified)))?;
            let bypasses = self.bypasses_governance && guard.allows(Action::BypassGovernanceRetention, subject)?;
            locks::check_removal(&object.attributes, store.context.date, bypasses)?;
        }
        store.delete_and_promote_older(bucket, key, version)?;
        Ok(Deleted { is_marker: version.object.is_none(), version: Some(id) })
    }
}

fn delete_current(
    store: &mut Store<'_>,
    guard: &Guard<'_>,
    bucket: &mut Bucket,
    deletion: &Deletion,
) -> Result<Deleted> {
    let Deletion { key, conditions, .. } = deletion;
    store.authorize_on_key(guard, Action::DeleteObject, key)?;
    if *conditions != Conditions::default() {
        let former = store.former_versions(bucket, key, SEARCHED_VERSIONS_MAX)?;
        let newest = store.current(bucket, key)?.into_iter().chain(former).find(|version| version.object.is_some());
        let Some(newest) = newest else { return Ok(Deleted::default()) };
        conditions.judge_change(newest.object_and_time())?;
    }
    // A deletion always succeeds, so markers that hide nothing would have no limit.
    if bucket.versioning != Versioning::Never
        && !store.has_room_for_rows(&guard.bucket)?
        && store.current(bucket, key)?.is_none()
    {
        return Ok(Deleted::default());
    }
    let marker = store.hide_key(bucket, key)?;
    Ok(Deleted { is_marker: marker.is_some(), version: marker.map(|marker| marker.head.id()) })
}
