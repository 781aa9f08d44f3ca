//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A slot of shared memory counts as free while the receiver still uses the payload in it.
    SHARED_SLOT_FREED_EARLY,
}
