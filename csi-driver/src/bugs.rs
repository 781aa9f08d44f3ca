//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// An attachment that Kubernetes has forgotten blocks the next attachment forever.
    FORGOTTEN_ATTACHMENT_STAYS,
}
