//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The server of a share sends the answers of a batch before it is durable.
    SHARE_ANSWERS_BEFORE_COMMIT,
    /// It does not note that a change is begun.
    SHARE_CHANGE_NOT_NOTED,
    /// It does not cut off an append that its predecessor has not finished.
    SHARE_APPEND_NOT_CUT_BACK,
}
