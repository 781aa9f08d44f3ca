//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A restored state machine has forgotten which sequences were applied.
    SESSION_LOST_IN_SNAPSHOT,
    /// The session is checked at admission and not when an entry is applied, as if a leader could trust its early
    /// check.
    FENCE_ONLY_AT_ADMISSION,
    /// The leader refuses the writes of every epoch but the latest, also while holders share the volume.
    EARLIER_HOLDER_FENCED,
    /// Applying an entry does not check whether its sequence was applied before.
    DUPLICATE_APPLIED,
    /// A read-modify-write reads without waiting for earlier overlapping requests.
    READ_BEFORE_APPLIED,
    /// A whole-block write overtakes an earlier overlapping read-modify-write.
    OVERTAKES_READ_MODIFY_WRITE,
}
