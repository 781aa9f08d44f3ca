//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// A record of a mirror counts although its number was deleted before, and created again.
    RECREATED_RECORD_BELIEVED,
    /// A request to force a mirror takes effect in any term.
    OLD_FORCE_REPEATED,
    /// A former primary follows the new one without keeping its own writes.
    DIVERGENCE_OVERWRITTEN,
    /// A standby overwrites a point that the primary does not descend from.
    ABANDONED_POINT_OVERWRITTEN,
    /// A point counts as held once one member has it.
    HALF_POINT_PROMOTED,
    /// A download shares the epoch of the one before it.
    FORMER_DOWNLOAD_NOT_FENCED,
    /// A primary releases its mirror without a last point.
    RELEASED_WITHOUT_LAST_POINT,
    /// A site that has served an older point than that of its takeover leaves the journal as it is.
    UNREACHED_POINT_CLAIMED,
    /// An owner that lacks the last point goes on committing.
    SET_BACK_IGNORED,
    /// A rollback needs space beside the half point that it overwrites.
    ROLLBACK_KEEPS_HALF_POINT,
}
