//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// The event loop reads the clock before it receives the events that arrived while its process was stopped.
    NOW_TAKEN_BEFORE_STOP,
}
