//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// Volumes that cannot be repaired now use up the limit of concurrent replacements, which delays those that can.
    HOPELESS_REPLACEMENTS_QUEUE,
    /// The metadata plane keeps waiting for a new replica whose node is permanently away or whose disk refuses it.
    LOST_TARGET_WAITED_FOR,
    /// A new replica that is no longer needed and whose disk is lost blocks every other membership change of its group.
    UNNEEDED_TARGET_STAYS,
    /// A replica that is to be deleted on a dead node blocks the deletion of its volume and of the node.
    DEAD_NODE_WAITED_FOR,
    /// A clone waits for a replica whose disk no longer has the snapshot.
    SNAPSHOT_WAITED_FOR,
    /// A copy is planned by the size of its volume, without its snapshots.
    SIZE_FOR_FOOTPRINT,
    /// The space that incoming replicas still need counts as free.
    INCOMING_NOT_COUNTED,
    /// The new replica of a cancelled move is deleted before its group has confirmed that it has no vote.
    BURIED_BEFORE_CONFIRMATION,
    /// Any gain in evenness starts a move.
    NO_HYSTERESIS,
}
