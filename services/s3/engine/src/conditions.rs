//! [`Conditions`]: what a request demands of the version that it finds.

use crate::error::{Code, Result};
pub use crate::stored::Conditions;
use crate::stored::{Millis, Object};
use crate::versions::no_key;

impl Conditions {
    /// In the order of RFC 9110, section 13.2.2.
    ///
    /// # Errors
    /// `PreconditionFailed` or `NotModified`.
    pub fn judge_read(&self, object: &Object, modified: Millis) -> Result<()> {
        let order = |time: Millis| (modified / 1000).cmp(&(time / 1000));
        let is_expected = match &self.if_match {
            Some(tags) => object.etag.is_in(tags),
            None => self.if_unmodified_since.is_none_or(|since| order(since).is_le()),
        };
        let is_same = self.if_size.is_none_or(|size| size == object.size)
            && self.if_modified_at.is_none_or(|at| order(at).is_eq());
        Code::PreconditionFailed
            .unless(is_expected && is_same, "the object is not the one that the condition names")?;
        let is_known = match &self.if_none_match {
            Some(tags) => object.etag.is_in(tags),
            None => self.if_modified_since.is_some_and(|since| order(since).is_le()),
        };
        Code::NotModified.unless(!is_known, "Not Modified")
    }

    /// For a write, a deletion, and the source of a copy. A delete marker counts as absent.
    ///
    /// # Errors
    /// `PreconditionFailed` or `NoSuchKey`.
    pub fn judge_change(&self, found: Option<(&Object, Millis)>) -> Result<()> {
        match found.map(|(object, modified)| self.judge_read(object, modified)) {
            Some(Err(error)) if error.code == Code::NotModified => {
                Err(Code::PreconditionFailed.with("the key has an object that the condition excludes"))
            }
            Some(result) => result,
            None if self.if_match.is_some() => Err(no_key()),
            None => Ok(()),
        }
    }
}
