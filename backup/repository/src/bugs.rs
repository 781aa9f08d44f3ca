//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A sweep of a backup store lists the manifests before the deletion marks.
    MANIFESTS_LISTED_FIRST,
    /// A backup builds on its parent without checking that the parent has no deletion mark.
    DELETED_PARENT_USED,
    /// The commit of a backup overwrites a cancel mark.
    COMMIT_OVERWRITES,
    /// The manifest of a backup is deleted although a run names it.
    PARENT_DELETED_UNDER_RUN,
    /// A sweep deletes packs although a manifest is missing from the listing without a deletion mark.
    EMPTY_LISTING_TRUSTED,
}
