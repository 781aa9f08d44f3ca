//! The bugs that tests plant in this crate, to prove that they would find them.

holdfast_testkit_planted::bugs! {
    /// Kubernetes nodes may be drained although volumes lack replicas.
    DRAINS_WHILE_DEGRADED,
    /// Kubernetes nodes may be drained although the catalogue itself lacks replicas.
    DRAINS_WITHOUT_CATALOGUE,
    /// The disk of a storage node is deleted with its PersistentVolumeClaim, as its StorageClass specifies.
    CLAIM_TAKES_DISK,
    /// A new installation claims none of the disks that a former installation left.
    FORMER_DISKS_IGNORED,
    /// A storage node joins with an empty disk although volumes need the disk that it had before.
    EMPTY_DISK_JOINS,
    /// Storage nodes whose Secret was lost get new identities instead of their former ones.
    IDENTITY_MINTED_ANEW,
    /// The data of a volume is deleted with its Kubernetes object although a claim needs it.
    NEEDED_VOLUME_DELETED,
    /// An empty volume is created in place of one that was lost.
    LOST_VOLUME_MADE_AGAIN,
    /// A VolumeBackup or a BackupStore that was restored without its status begins anew.
    FACT_ONLY_IN_STATUS,
    /// The backups of a claim that is not bound at the moment count as those of a former claim.
    UNBOUND_CLAIM_IS_FORMER,
    /// Of the former disks of a storage node, the one that was created last is claimed, not the one that was used last.
    NEWEST_DISK_CLAIMED,
    /// The claim of a keyspace can be deleted while that is served.
    SERVED_CLAIM_UNPROTECTED,
    /// The claim of a new part of a table store ends with that object until it is bound.
    NEW_PART_UNPROTECTED,
    /// The deletion of a BucketClaim at a standby waits until the site is primary.
    STANDBY_AWAITS_STORE,
    /// Each reconcile applies its Services and Secrets again.
    ALWAYS_APPLIED,
}
