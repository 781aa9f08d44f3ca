//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The last copy of a migration begins before the API server refuses new pods of the application.
    FENCE_NOT_AWAITED,
    /// A migration deletes a claim that a finalizer of somebody else keeps.
    FINALIZER_IGNORED,
    /// The last copy of a migration counts although the application may have run after its start.
    OUTDATED_COPY_COUNTS,
    /// A migration deletes the claim of its target while that would delete the volume.
    TARGET_NOT_RETAINED,
    /// A migration is rolled back although the application may have written to its target.
    USED_TARGET_ROLLED_BACK,
}
