//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A slot of shared memory counts as free while the receiver still uses the payload in it.
    SHARED_SLOT_FREED_EARLY,
    /// The kernel takes as many unsent bytes as the buffer of a socket has space for.
    UNSENT_BYTES_UNLIMITED,
    /// No frame is sent in pieces.
    FRAMES_ALWAYS_WHOLE,
    /// Bulk frames leave only while no data waits.
    BULK_WITHOUT_SHARE,
    /// A closed connection is given up after a fixed time, although its peer still receives.
    LINGER_IGNORES_PROGRESS,
}
