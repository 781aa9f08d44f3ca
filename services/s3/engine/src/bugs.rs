//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The index of an S3 store carries out a change again that its gateway has repeated.
    S3_CHANGE_REPEATED,
    /// An object is committed although its segments no longer belong to the session of its gateway.
    S3_GRANT_UNCHECKED,
}
