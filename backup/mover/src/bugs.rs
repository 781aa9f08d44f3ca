//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The list of changed ranges of a snapshot omits the last one.
    CHANGED_RANGE_OMITTED,
    /// A volume is made equal to a backup without regard to what was written to it since its last snapshot.
    LOCAL_CHANGES_IGNORED,
}
