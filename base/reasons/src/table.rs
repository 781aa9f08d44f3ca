//! All reason codes. Within a group, those that belong together are next to each other; the generated page keeps the
//! order for conditions and sorts the others.

use super::Meaning;
use super::Place::{
    Backup, Bucket, Cluster, Disk, Event, Explain, Health, Keyspace, Mirror, Node, Refusal, Revert, S3, Schedule,
    SnapshotSchedule, Store, Tables, Volume,
};

reasons! {
    // Conditions of a StorageCluster.

    Ready "Ready" {
        [Cluster("Ready")] "all storage nodes are connected" => "nothing";
        [Cluster("CSIReady")] "pods can use volumes of this cluster" => "nothing";
    }
    Paused "Paused" {
        [Cluster("Ready")]
            "`spec.paused` is set: everything continues to work, but the operator neither changes nor checks this \
             cluster"
            => "remove `spec.paused` to continue";
        [Volume("Reconciling"), Volume("DeletionBlocked")]
            "the volume is to be deleted, but its StorageCluster is paused"
            => "remove `spec.paused` of the StorageCluster";
    }
    WaitingForMembers "WaitingForMembers" {
        [Cluster("Reconciling")]
            "storage nodes are starting; the storage cluster is bootstrapped when all of them have answered"
            => "wait; if it stays, the message names the pods and what they wait for, such as an image or a claim";
    }
    Bootstrapping "Founding" {
        [Cluster("Reconciling")] "the storage cluster is being bootstrapped" => "wait";
    }
    ClaimingDisks "ClaimingDisks" {
        [Cluster("Reconciling")]
            "the claims of storage nodes are created before their pods start, after a new installation or for a new \
             storage node"
            => "wait";
    }
    MembersMissing "MembersMissing" {
        [Cluster("Reconciling"), Cluster("Degraded")]
            "a storage node is not connected; volumes continue with the others"
            => "check the pod that the message names";
    }
    MemberRefused "MemberRefused" {
        [Cluster("Reconciling")]
            "a storage node did not bootstrap the storage cluster or join it; the operator tries again"
            => "correct the cause that the message gives";
    }
    SettingRefused "SettingRefused" {
        [Cluster("Reconciling")]
            "a setting of the spec is not in effect yet, because the metadata plane refused it or did not answer"
            => "correct the cause that the message gives, such as a storage node that has to be updated first";
    }
    ChangingMembers "ChangingMembers" {
        [Cluster("Reconciling")]
            "the replicas of a storage node are moved to others before it leaves, or a storage node that left is \
             created again"
            => "wait; if it stays, the other storage nodes need more space";
    }
    Growing "Growing" {
        [Cluster("Reconciling")]
            "a storage node that was about to leave is to stay, and its removal is not cancelled yet"
            => "wait; if it stays, correct the cause that the message gives";
    }
    UpdatingMembers "UpdatingMembers" {
        [Cluster("Reconciling")]
            "the storage nodes are being updated one at a time, each only while every volume has all its replicas"
            => "wait; if it stays, the message names the volume that lacks a replica, or the pods that you have to \
                delete";
    }
    UpdatingHosts "UpdatingMachines" {
        [Cluster("Reconciling")]
            "the agents and keepers of the Kubernetes nodes are being updated one at a time"
            => "wait; if it stays, check the pod that the message names";
    }
    DeletionBlocked "DeletionBlocked" {
        [Cluster("Reconciling"), Volume("Reconciling")]
            "the object is to be deleted, and something prevents that"
            => "see the reason of the condition `DeletionBlocked`";
    }
    InvalidStorage "InvalidStorage" {
        [Cluster("Stalled")]
            "`spec.storage`, `spec.network`, or the storage of a node group, is invalid"
            => "change what the message names";
    }
    InvalidNodeGroups "InvalidNodeGroups" {
        [Cluster("Stalled")] "two node groups have the same name" => "rename one of them";
    }
    DevicesTaken "DevicesTaken" {
        [Cluster("Stalled")]
            "an older StorageCluster uses the same device, possibly on the same Kubernetes nodes"
            => "set another device, or a `nodeSelector` with another value for one of its labels";
    }
    ForeignCluster "ForeignCluster" {
        [Cluster("Stalled")]
            "some disks belong to another storage cluster"
            => "erase no disk; if all disks are the right ones, restore the ConfigMap `NAME-founding` or delete the \
                wrong one, or create the StorageCluster under its former name and in its former namespace; otherwise \
                give each of these storage nodes its own disk back, or an empty one if that is lost";
    }
    DifferentClusters "DifferentClusters" {
        [Cluster("Stalled")]
            "the disks belong to several storage clusters"
            => "erase no disk; give each storage node whose disk does not belong here its own disk back, or an empty \
                one if that is lost";
    }
    SameIdentity "SameIdentity" {
        [Cluster("Stalled")]
            "two storage nodes have the same identifier, because one uses a copy of the disk or of the certificate of \
             the other"
            => "give the one with the copy its own disk back, or an empty one if that is lost";
    }
    DiskUnusable "DiskUnusable" {
        [Cluster("Stalled")]
            "a disk contains other data or has failed; Holdfast never overwrites data that it did not write"
            => "give the storage node that the message names an empty disk in its place; do not erase a disk that may \
                have volumes of a former installation";
    }
    FormerDisk "FormerDisk" {
        [Cluster("Stalled")]
            "all storage nodes have empty disks, but a disk of a former storage cluster exists: no new storage cluster \
             is created beside it"
            => "give the disk back, or delete its PersistentVolume to start without the old data";
    }
    ObjectRefused "ObjectRefused" {
        [Cluster("Stalled")]
            "Kubernetes refuses an object that the spec asks for, such as a StatefulSet with a change that is not \
             allowed; everything continues as it is"
            => "revert the change, or add a node group with the new settings and shrink the old one";
        [Keyspace("Stalled")]
            "Kubernetes refuses the claim, the Service or a Secret of the keyspace"
            => "correct the cause that the message gives, such as a quota; if the chart has `operator.namespaces`, add the \
                namespace of the keyspace";
        [S3("Stalled"), Bucket("Stalled")]
            "Kubernetes refuses a claim or the Service of the store, or a Secret of the bucket"
            => "correct the cause that the message gives, such as a quota; if the chart has `operator.namespaces`, add the \
                namespace of the object";
        [Tables("Stalled")]
            "Kubernetes refuses a claim, the Service or a Secret of the store"
            => "correct the cause that the message gives, such as a quota; if the chart has `operator.namespaces`, add the \
                namespace of the store";
    }
    OperatorRefused "OperatorRefused" {
        [Cluster("Stalled")]
            "Kubernetes refused a request of the operator, usually because it has no permissions in this namespace"
            => "add the namespace to `operator.namespaces` in the values of the chart";
    }
    CannotShrink "CannotShrink" {
        [Cluster("Stalled")]
            "a storage node cannot leave, because its replicas have no other place"
            => "raise `members.replicas` again, or add space. The last one leaves, also if another one is lost";
        [Refusal] "a volume cannot become smaller" => "create a smaller volume and copy the data";
    }
    UnsupportedVersion "UnsupportedVersion" {
        [Cluster("Stalled")]
            "the image is more than one minor version away from what the storage nodes run; nothing is changed \
             meanwhile"
            => "update to the version that the message names first";
    }
    Available "Available" {
        [Cluster("Available")]
            "the metadata plane has a leader: volumes can be created, attached and changed"
            => "nothing";
    }
    NotBootstrapped "NotFounded" {
        [Cluster("Available")]
            "the storage cluster is not bootstrapped yet"
            => "see the reason of the condition `Reconciling` or `Stalled`";
    }
    NoLeader "NoLeader" {
        [Cluster("Available"), Cluster("Reconciling")]
            "the metadata plane has no leader, because most of its replicas are unreachable; attached volumes continue"
            => "start the storage nodes that do not run";
        [Cluster("DeletionBlocked")]
            "`deletionPolicy` is `Delete`, and the storage nodes do not answer whether volumes exist"
            => "start the storage nodes, or set `deletionPolicy` to `Retain` and delete their claims yourself";
        [Volume("Reconciling")]
            "the volume or the metadata plane has no leader, because most of the replicas are unreachable; requests to \
             the volume wait, and none fails"
            => "start the storage nodes that do not run";
        [Volume("DeletionBlocked")]
            "the volume is to be deleted, and too few replicas answer to check whether it is attached or has snapshots"
            => "start the storage nodes; if they are lost, delete the volume with `holdfast volume delete NAME \
                --force`";
    }
    CertificateRefused "CertificateRefused" {
        [Cluster("Available"), Cluster("Reconciling"), Volume("Reconciling"), Volume("DeletionBlocked")]
            "the operator and the storage nodes do not accept each other's certificates, usually because the Secret \
             `NAME-ca` was replaced; storage nodes continue to serve the clients that they trust"
            => "restore the Secret; if it is lost, delete the Secret `NAME-nodes-tls`, after which all processes get \
                new certificates and volumes wait for about a minute";
    }
    ClaimDeleted "ClaimDeleted" {
        [Cluster("Degraded")]
            "the claim of a storage node was deleted: when its pod ends, the next one starts with an empty disk, and \
             its replicas are created again from the others"
            => "delete such pods one by one, each only while every volume is `Healthy`";
    }
    EmptyDisk "EmptyDisk" {
        [Cluster("Degraded")]
            "a storage node came back with an empty disk, and a volume needs the replica on its former one"
            => "give the former disk back; if it is lost, salvage the volume before you declare it lost";
    }
    DiskGivenUp "DiskGivenUp" {
        [Cluster("Degraded")]
            "a storage node runs with a disk that was replaced by another one, for example after Kubernetes was \
             restored from a backup"
            => "give the other disk back, or start the storage node with an empty one";
    }
    TooManyGone "TooManyGone" {
        [Cluster("Degraded")]
            "a storage node has been away for longer than `disruption.nodeLossTimeout`, but too many are away for \
             their replicas to be created again elsewhere"
            => "start the storage nodes, or repair their network";
    }
    NotWhole "NotWhole" {
        [Cluster("DrainsBlocked")]
            "a volume or the catalogue lacks a replica, a storage node is not connected, or the metadata plane does \
             not answer: no Kubernetes node with a storage node can be drained"
            => "wait; if it stays, the message names the volume or the storage node";
    }
    TooFewMembers "TooFewMembers" {
        [Cluster("NoRedundancy")]
            "fewer than three storage nodes do not tolerate the loss of any"
            => "add storage nodes, to have at least three";
    }
    TooFewReplicas "TooFewReplicas" {
        [Cluster("NoRedundancy"), Volume("NoRedundancy")]
            "fewer than three replicas do not tolerate the loss of any"
            => "set the number of replicas to at least three";
    }
    Starting "Starting" {
        [Cluster("CSIReady")]
            "processes of the CSI driver are not ready yet"
            => "wait; if it stays, check the workload that the message names";
    }
    AnotherCluster "AnotherCluster" {
        [Cluster("CSIReady")]
            "pods get volumes of another StorageCluster: a Kubernetes cluster has one CSI driver"
            => "choose the StorageCluster with `csi.cluster` in the values of the chart";
    }
    VolumesAttached "VolumesAttached" {
        [Cluster("DeletionBlocked")]
            "pods, Keyspaces, S3Stores or TableStores use volumes of the StorageCluster" => "delete these objects";
    }
    VolumesExist "VolumesExist" {
        [Cluster("DeletionBlocked")]
            "`deletionPolicy` is `Delete`, and volumes exist"
            => "delete their claims and VolumeSnapshots, or set `deletionPolicy` to `Retain`; delete volumes without a \
                Volume object with `holdfast volume delete NAME`";
    }

    // Conditions of a Volume.

    Healthy "Healthy" {
        [Volume("Ready")] "all replicas are up to date" => "nothing";
    }
    Degraded "Degraded" {
        [Volume("Ready"), Volume("Degraded"), Keyspace("Degraded"), S3("Degraded"), Tables("Degraded")]
            "the volume works, but a replica is missing or behind"
            => "check the storage node that the message names, and start it if it does not run; `kubectl holdfast \
                explain volume NAME` says whether a repair makes progress";
    }
    Creating "Creating" {
        [Volume("Reconciling")] "the replicas of the volume are being created" => "wait";
    }
    ClusterNotReady "ClusterNotReady" {
        [Volume("Reconciling"), Volume("DeletionBlocked"), Keyspace("Reconciling"), S3("Reconciling"), Tables("Reconciling")]
            "the StorageCluster of the volume does not exist or is not ready yet"
            => "check the StorageCluster, which has to create and delete the data";
    }
    Unreachable "Unreachable" {
        [Volume("Reconciling"), Volume("DeletionBlocked")]
            "the operator cannot connect to the storage cluster; the volume may serve all the same"
            => "wait; if it stays, check the storage nodes and the network";
    }
    TakesLong "TakesLong" {
        [Volume("Reconciling"), Volume("DeletionBlocked")]
            "the storage cluster did not answer in time; the volume may serve all the same"
            => "wait";
    }
    Deleting "Deleting" {
        [Volume("Reconciling")] "the data of the volume is being deleted" => "wait";
        [Refusal]
            "the volume is being deleted: it cannot be changed or attached, and no snapshot or clone can be created"
            => "create another volume";
    }
    AlreadyExists "AlreadyExists" {
        [Volume("Stalled")]
            "another volume has this name, with another block size or number of replicas"
            => "give the object another name";
    }
    AnotherVolume "AnotherVolume" {
        [Volume("Stalled")]
            "the volume of this object no longer exists, and another volume has its name"
            => "if that is a salvaged copy, stop the pods of the claim until the object is ready; otherwise copy it if \
                it is needed, and delete it; then restore a backup to a new claim, and delete the former claim, \
                or the object if it has none";
    }
    VolumeLost "VolumeLost" {
        [Volume("Stalled")]
            "the storage cluster no longer has the volume of this object; no empty volume takes its place"
            => "restore a backup to a new claim, and delete the former claim, or the object if it has none";
        [Explain]
            "a volume of an S3 store or a table store is missing, so objects or items cannot be read"
            => "unless the store is still being created or restored, create another one from a snapshot or a backup";
    }
    Deleted "Deleted" {
        [Volume("Stalled")]
            "a request to the storage cluster, not this object, deletes the data"
            => "delete the object";
    }
    Attached "Attached" {
        [Volume("DeletionBlocked"), Refusal]
            "the volume is to be deleted, and is attached"
            => "delete the pods that use it; without Kubernetes, detach it with `holdfast detach NAME`";
        [Revert("Reconciling")] "the claim is in use" => "stop the pods that the message names";
    }
    HasSnapshots "HasSnapshots" {
        [Volume("DeletionBlocked")]
            "the volume was deleted, and is kept only for its snapshots, which can still be restored"
            => "delete its VolumeSnapshots";
        [Refusal]
            "the volume has snapshots, which would be deleted with it"
            => "delete them with `holdfast snapshot delete VOLUME SNAPSHOT`";
    }

    // Conditions of StorageNodes and StorageDisks.

    Connected "Connected" {
        [Node("Ready")]
            "the storage node works; codes in the message report damage that was found"
            => "nothing; if there are codes, `holdfast explain node NAME` explains them";
    }
    Disconnected "Disconnected" {
        [Node("Ready"), Disk("Ready")]
            "the storage node does not answer" => "check its pod, then its Kubernetes node";
    }
    Active "Active" {
        [Disk("Ready")] "the disk works" => "nothing";
        [Node("Schedulable"), Disk("Schedulable")] "new replicas can be created here" => "nothing";
    }
    Failed "Failed" {
        [Disk("Ready"), Disk("Schedulable")]
            "the disk failed an operation and is out of use; volumes that have a quorum without it get new \
             replicas"
            => "replace the disk, unless a volume needs it: then remove the cause, and run `holdfast disk revive DISK`";
    }
    Lost "Lost" {
        [Disk("Ready"), Disk("Schedulable")]
            "the disk failed or was declared lost; its replicas are created again elsewhere"
            => "give the storage node a new disk; keep this one until all volumes are healthy";
    }
    Removed "Removed" {
        [Node("Schedulable"), Disk("Schedulable")]
            "the storage node or disk was removed permanently, and this object is about to be deleted"
            => "nothing";
    }
    Unknown "Unknown" {
        [Node("Schedulable"), Disk("Ready"), Disk("Schedulable")]
            "the storage cluster reports a state that this version does not know"
            => "update the operator";
    }

    // Events.

    VolumeKept "VolumeKept" {
        [Event]
            "a Volume was deleted while a PersistentVolume needs its data: the volume was kept, and its object created \
             again"
            => "delete the claim if you want to delete the volume";
    }
    PodMoved "PodMoved" {
        [Event]
            "the Kubernetes node of a pod fell silent: the volumes of the pod were fenced, and the pod was deleted so \
             that it starts on another node"
            => "nothing";
    }
    PodNotMoved "PodNotMoved" {
        [Event]
            "the Kubernetes node of a pod fell silent, and the pod stays there for the reason in the message"
            => "start the node; if it is off, allow the pod to move with the taint `node.kubernetes.io/out-of-service`";
    }
    UnknownParameters "UnknownParameters" {
        [Event]
            "the StorageClass of a claim has parameters that Holdfast does not know; they are ignored"
            => "correct or remove them";
    }

    // Storage nodes and their disks.

    NodeUnreachable "NodeUnreachable" {
        [Explain, Node("Schedulable")]
            "the storage node does not answer the leader of the metadata plane"
            => "start it, or repair its network; if it is lost permanently and no quorum needs it, run \
                `holdfast node replace NAME`";
    }
    Away "Away" {
        [Explain, Node("Schedulable"), Disk("Schedulable")]
            "the storage node has been away for so long that its replicas are created again elsewhere"
            => "start it, or repair its network; if it is lost permanently and no quorum needs it, run \
                `holdfast node replace NAME`";
    }
    Draining "Draining" {
        [Explain, Node("Schedulable"), Disk("Schedulable")]
            "an administrator has excluded the storage node from new replicas"
            => "run `holdfast node uncordon NAME` to use it again";
    }
    Removing "Removing" {
        [Explain, Node("Schedulable"), Disk("Ready"), Disk("Schedulable")]
            "the storage node or disk is being removed, and its replicas are moved elsewhere"
            => "wait";
    }
    NotJoined "NotJoined" {
        [Explain, Node("Schedulable")]
            "the storage node runs with an empty disk that has not joined the storage cluster"
            => "attach the disk that it had before, or let it join again with the empty one";
    }
    DisksChanged "DisksChanged" {
        [Explain, Cluster("Reconciling"), Disk("Ready")]
            "a disk was added, has grown or is not needed any more; this takes effect when its storage node restarts"
            => "wait: the operator restarts one storage node at a time; without Kubernetes, restart it yourself";
    }
    DiskWorn "DiskWorn" {
        [Explain, Disk("Ready")]
            "SMART predicts a failure of the disk, or 90 % of its endurance are used"
            => "add another disk, and move the replicas away with `holdfast disk remove DISK`";
    }
    DiskMissing "DiskMissing" {
        [Explain, Disk("Ready")]
            "the storage node does not find the disk; after a minute, its replicas are created again on other disks"
            => "attach the disk again, or add another one";
    }
    NotSelected "NotSelected" {
        [Disk("Ready")]
            "no entry of `storage.devices` selects the device"
            => "nothing, or add an entry that selects it";
    }
    DeviceUnusable "DeviceUnusable" {
        [Disk("Ready")]
            "the device is selected, but is too small, read-only, unreadable or used by something else"
            => "the message names the cause: remove it, or use another device";
    }
    ForeignDisk "ForeignDisk" {
        [Explain, Node("Schedulable"), Disk("Ready")]
            "the disk contains data that Holdfast did not write, and is not used"
            => "give the storage node its own disk, or erase the first and the last MiB of this one";
    }
    NoDisk "NoDisk" {
        [Explain, Node("Schedulable")]
            "the storage node has no disk in use: its disk was removed or lost"
            => "give it an empty disk; in Kubernetes, delete its claim and its pod";
    }
    NoSpace "NoSpace" {
        [Node("Schedulable"), Disk("Schedulable")]
            "no disk has space for another volume; the message and `kubectl get storagenodes` show the numbers"
            => "add storage nodes, delete volumes, or allow overcommit";
        [Explain]
            "a disk has no space for another volume, or writes to a volume fail because most of its disks are full, or \
             because its snapshots would take space that is promised to other volumes"
            => "delete volumes and snapshots, grow the disks, or add storage nodes";
        [Refusal, Health]
            "too many disks with a replica of the volume are full, or its snapshots would take promised space"
            => "delete volumes or snapshots, run `fstrim` on mounted file systems, or grow the disks";
    }
    DiskFailed "DiskFailed" {
        [Explain, Node("Schedulable")]
            "the disk failed an operation and is out of use; volumes that have a quorum without it get new \
             replicas"
            => "replace the disk, unless a volume needs it: then remove the cause, and run `holdfast disk revive DISK`";
    }
    DiskLost "DiskLost" {
        [Explain]
            "the disk failed or was declared lost; its replicas are created again elsewhere"
            => "give the storage node a new disk; keep this one until all volumes are healthy";
    }
    DiskRemoving "DiskRemoving" {
        [Explain] "the disk is being removed, and its replicas are moved elsewhere" => "wait";
    }
    DiskRemoved "DiskRemoved" {
        [Explain]
            "the disk was removed permanently"
            => "nothing; to use it again, format it as a new disk";
    }
    DiskStalled "DiskStalled" {
        [Explain]
            "for ten seconds or more, a disk has not answered, or the storage below it has been full; after ten minutes \
             its replicas move to other disks"
            => "check the device, its controller and its free space, then restart the storage node; replace the \
                disk only if `holdfast explain cluster` advises that";
    }
    NodeSlow "NodeSlow" {
        [Explain]
            "for ten seconds or more, a storage node has taken over 50 ms and three times as long as others to make \
             writes durable, and hands over its leaderships; or each flush of its disk has taken 0.4 s or more"
            => "check its disk and its network; if it stays slow, add a storage node, and move the replicas with \
                `holdfast node remove NAME`";
    }
    DuplicateIdentity "DuplicateIdentity" {
        [Explain, Refusal]
            "two processes run with the identity of one storage node, for example after a virtual machine was cloned; \
             the later one is refused"
            => "stop the copy and erase its disks; add a storage node with an empty disk and an identity of its own";
    }
    DiskFilling "DiskFilling" {
        [Explain, Cluster("DiskPressure"), Node("DiskPressure")]
            "a disk is more than 85 % full, or at least half full and will be full within a day at the present rate"
            => "delete snapshots or volumes that are not needed, run `fstrim` on mounted file systems, grow the \
                disk, or add storage nodes; `holdfast balance plan` shows what would move";
    }
    DiskFull "DiskFull" {
        [Explain, Cluster("DiskPressure"), Node("DiskPressure")]
            "a disk is full: writes that need space wait or fail with \"No space left on device\" if most replicas of the \
             volume are on such disks"
            => "delete snapshots or volumes that are not needed, run `fstrim` on mounted file systems, grow the \
                disk, or add storage nodes; `holdfast balance plan` shows what would move";
    }
    DiskCorrupt "DiskCorrupt" {
        [Explain]
            "the disk returned wrong data, which is repaired from other replicas or from memory"
            => "nothing now; if this continues, add a disk, and move the replicas with `holdfast disk remove DISK`";
    }
    DiskSetBack "DiskSetBack" {
        [Explain]
            "the disk was set back to an older state, for example by restoring a virtual machine; its replicas do not \
             count until they have caught up"
            => "wait, and start the storage nodes with the other replicas; restore volumes from their snapshots, never \
                the disk of a storage node";
    }
    LogDamaged "LogDamaged" {
        [Explain]
            "the log of the disk was damaged at the start, or the disk was set back: replicas on it may lack entries \
             or votes, and do not count fully until they have caught up; or a volume waits for a replica that may have \
             its last write"
            => "wait, and start the storage nodes with the other replicas";
    }
    LogRepaired "LogRepaired" {
        [Explain]
            "the log of the disk was damaged at the start, and all replicas on it have caught up since; or a volume \
             went on without a doubtful last write"
            => "nothing now; if this continues, add a disk, and move the replicas with `holdfast disk remove DISK`";
    }
    LogCorrupt "LogCorrupt" {
        [Explain]
            "a part of the log was found damaged while the storage node runs, and is written again from memory; \
             replicas and votes are not affected"
            => "nothing now; if this continues, add a disk, and move the replicas with `holdfast disk remove DISK`";
    }
    DiskCannotGrow "DiskCannotGrow" {
        [Explain, Cluster("Degraded")]
            "a disk does not get the requested size, and keeps the one that it has"
            => "free or expand the storage below it, or request its present size again";
    }
    SubnetUnused "SubnetUnused" {
        [Explain]
            "a storage node has no address in the subnet for replication, or does not reach another one there; it \
             replicates over the network of its advertised address"
            => "give each storage node an address in the subnet, and let their peer ports pass there";
    }
    LargePacketsLost "LargePacketsLost" {
        [Explain]
            "the network loses large packets between two storage nodes, which makes volumes slow"
            => "set the MTU of the pod network to what the network below it carries, then restart the storage nodes \
                one by one";
    }

    // The metadata plane.

    CatalogueDegraded "CatalogueDegraded" {
        [Explain]
            "a replica of the catalogue is missing or not current: the loss of another storage node may stop the \
             metadata plane, and no Kubernetes node with a storage node can be drained"
            => "start the storage nodes that do not run, then wait";
    }
    CatalogueDiffers "CatalogueDiffers" {
        [Explain]
            "two replicas of the catalogue differ at the same position of the log: one is damaged, or its version \
             decides differently"
            => "stop the storage node that differs from the others, and report the bug";
    }
    NoMetadataLeader "NoMetadataLeader" {
        [Explain]
            "the metadata plane has no leader, so that only problems that single storage nodes know are listed"
            => "start the storage nodes that do not run";
    }

    // Replicas of a volume or of the metadata plane.

    WaitingForReplica "WaitingForReplica" {
        [Explain]
            "a storage node has not confirmed yet that it has created a replica"
            => "wait; if it stays, start the storage node, or delete a new volume and create another one";
    }
    ReplicaRefused "ReplicaRefused" {
        [Explain]
            "a storage node cannot create a replica; the message gives the cause"
            => "remove the cause, or delete the volume and create it again";
    }
    Resizing "Resizing" {
        [Explain]
            "the volume is growing, and its leader has not confirmed the new size yet"
            => "wait; it needs a leader";
    }
    WaitingForDeletion "WaitingForDeletion" {
        [Explain]
            "a storage node has not confirmed yet that it has deleted a replica"
            => "start the storage node; if its disk is lost permanently, run `holdfast disk replace DISK`";
    }
    AddingReplica "AddingReplica" {
        [Explain] "the volume gets another replica, which is catching up" => "wait";
    }
    RemovingReplica "RemovingReplica" {
        [Explain] "a replica that is not needed, unreadable or given up is being removed" => "wait";
    }
    ReplacingReplica "ReplacingReplica" {
        [Explain]
            "a replica that is lost or has to move is being replaced, and the new one is catching up"
            => "wait";
    }
    Moving "Moving" {
        [Explain]
            "a replica moves to another disk, or its move is being cancelled; the volume keeps all its redundancy"
            => "wait; `holdfast balance plan` shows the progress";
    }
    ZonesShared "ZonesShared" {
        [Explain]
            "replicas of a volume or of the catalogue share a zone, although another zone has fewer of them"
            => "let the balancer run, and give it a storage node with space in the other zone";
    }
    WrongDiskClass "WrongDiskClass" {
        [Explain]
            "a replica is on a disk of another class than its volume asks for"
            => "let the balancer run, and give it disks of that class with space";
    }
    MakingRoom "MakingRoom" {
        [Refusal, Volume("Reconciling")]
            "the disks of the volume lack the space for its growth, and replicas move to other disks to make it"
            => "repeat the request until it succeeds, as the command line and the operator do";
    }
    ReplacementDue "ReplacementDue" {
        [Explain] "a replica is about to be created, moved or removed" => "wait";
    }
    ReplacementWaits "ReplacementWaits" {
        [Explain]
            "a replica is to be created, moved or removed when the change that the message names is complete"
            => "wait";
    }
    NowhereToGo "NowhereToGo" {
        [Explain, Refusal]
            "a replica is to be created or moved, and no storage node can take it; the message gives the cause for each"
            => "add a storage node, or free space";
    }
    BelowQuorum "BelowQuorum" {
        [Explain, Refusal]
            "a replica is to be created, moved or removed, and too few of the others are available to agree to that"
            => "start the storage nodes of the others; if they are lost, see `holdfast explain volume NAME`";
    }
    QuorumLost "QuorumLost" {
        [Explain]
            "too few replicas of the volume work for a quorum, so it answers no request; the message names those \
             that are left"
            => "start their storage nodes, or revive their disks; if they are lost, copy a survivor with `holdfast \
                volume salvage NAME --to NEW`; erase no disk before";
    }
    CopyLost "CopyLost" {
        [Explain]
            "the disk of a replica failed or was declared lost"
            => "nothing while the volume has a quorum and a disk has space: another replica is then created";
    }
    ReplicaUnreachable "ReplicaUnreachable" {
        [Explain]
            "the storage node of a replica does not answer"
            => "start the storage node, or repair its network";
        [Health]
            "this Kubernetes node has no connection to a storage node with a replica of the volume"
            => "start the storage node, or repair the network between the two";
    }
    ReplicaRebuilding "ReplicaRebuilding" {
        [Explain]
            "a replica lacks entries that the log of the leader no longer has, and gets the changed data instead"
            => "wait until it is rebuilt; writes to the volume are slower meanwhile";
    }
    ReplicaLearning "ReplicaLearning" {
        [Explain] "a new replica is catching up, and does not vote yet" => "wait";
    }
    ReplicaBehind "ReplicaBehind" {
        [Explain] "a replica is behind the leader, and is catching up" => "wait";
    }
    ReplicaStopped "ReplicaStopped" {
        [Explain]
            "a replica has stopped, for example because its version does not know an entry of the log; the others serve"
            => "upgrade its storage node if that runs an older version, and otherwise restart it";
    }
    ReplicaDamaged "ReplicaDamaged" {
        [Explain]
            "a replica was found unreadable when its storage node started; it is created again if the others are a \
             quorum"
            => "wait, and start the storage nodes with the other replicas";
    }
    NodeOutdated "NodeOutdated" {
        [Explain, Refusal]
            "a storage node runs a version that cannot read what the log of the volume or of the metadata plane \
             contains"
            => "upgrade that storage node";
    }
    Repairing "Repairing" {
        [Explain] "a replica has damaged blocks and is getting them from the others"
            => "start the storage nodes of the other replicas if they do not run, then wait";
    }
    Repaired "Repaired" {
        [Explain]
            "a replica had damaged blocks, which were repaired from the others"
            => "nothing now; if this continues, add a disk, and move the replicas with `holdfast disk remove DISK`";
    }
    BlocksLost "BlocksLost" {
        [Explain]
            "no replica has the data of some blocks: reads of exactly these blocks fail"
            => "restore them from a backup, or write them again";
    }
    SnapshotBlocksLost "SnapshotBlocksLost" {
        [Explain]
            "no replica has the data of some blocks of a snapshot: reads of its clones fail there"
            => "delete the snapshots of the volume, and take new ones";
    }
    CopiesDiffer "CopiesDiffer" {
        [Explain]
            "two replicas have different data at the same position of the log, which must never happen"
            => "report this bug";
    }
    ManySnapshots "ManySnapshots" {
        [Explain]
            "the volume has almost as many snapshots as it can have, which is 64"
            => "delete those that are not needed with `holdfast snapshot delete VOLUME SNAPSHOT`";
    }

    // Requests that are refused.

    AttachmentUnderWay "AttachmentUnderWay" {
        [Refusal] "another request is attaching or detaching the volume" => "try again";
    }
    ChangeUnderWay "ChangeUnderWay" {
        [Refusal]
            "the volume is being created or resized, or one of its replicas is being created, moved or removed"
            => "wait until that is complete; `holdfast explain volume NAME` shows what it waits for";
    }
    DiskMoved "DiskMoved" {
        [Refusal] "the disk belongs to another storage node" => "put it back, or format it again";
    }
    DiskRetired "DiskRetired" {
        [Refusal, Disk("Ready")]
            "the disk failed, was removed or was declared lost, and is never used again under its identifier"
            => "give the storage node an empty disk";
    }
    DiskServes "DiskServes" {
        [Refusal]
            "the disk was to be declared lost, but its storage node uses it"
            => "stop the storage node first, or move the replicas with `holdfast disk remove DISK`";
    }
    GenerationMismatch "GenerationMismatch" {
        [Refusal] "the volume was changed since you read it" => "read it again, and decide again";
    }
    Held "Held" {
        [Refusal]
            "the volume is attached elsewhere"
            => "detach it there, or take it over, which permanently fences the other host";
    }
    InvalidArgument "InvalidArgument" {
        [Refusal] "a value in the request is invalid; the message names it" => "correct the value";
    }
    InvalidPlan "InvalidPlan" {
        [Refusal] "identifiers of planned replicas are missing or repeated" => "report this bug";
    }
    InvalidSpec "InvalidSpec" {
        [Refusal, Volume("Stalled"), Keyspace("Stalled"), S3("Stalled"), Bucket("Stalled"), Tables("Stalled")]
            "a name, size, block size, number of replicas, spread, limit, label, address or zone is invalid"
            => "change it as the message says";
    }
    LimitReached "LimitReached" {
        [Refusal]
            "the storage cluster has the maximum number of volumes, storage nodes, disks or replacements"
            => "use another storage cluster; for replacements, start the storage nodes that have to delete former \
                replicas";
    }
    LosesQuorum "LosesQuorum" {
        [Refusal]
            "without the disk or replica, a volume or the metadata plane would have no quorum, and its data would be \
             lost"
            => "create replicas elsewhere first; if the disk is lost, salvage or delete the volume first";
    }
    NameTaken "NameTaken" {
        [Refusal]
            "another volume or storage node has the name; a volume that is being deleted keeps its name until all its \
             replicas are deleted"
            => "choose another name, or wait for the storage nodes that the message names";
        [Keyspace("Stalled")]
            "a claim, a Service or a Secret that does not belong to the keyspace has a name that it needs"
            => "give the Keyspace another name, or delete that object";
        [S3("Stalled"), Bucket("Stalled")]
            "a claim, a Secret or a bucket that belongs to somebody else has a name that this object needs"
            => "choose another name, or delete what has it";
        [Tables("Stalled")]
            "a claim, a Service or a Secret that does not belong to the store has a name that it needs, or a volume of a \
             former store of this name is left"
            => "give the TableStore another name, or delete that object";
        [Mirror("Stalled")]
            "a claim of this site has the name of a member, and data that is not from the mirror"
            => "save its data if it is needed, and delete the claim; the mirror then creates it again";
    }
    NoAnswer "NoAnswer" {
        [Refusal]
            "no answer within ten seconds: the metadata plane has no quorum, or the disk of the storage node hangs"
            => "start the storage nodes that do not run; if all run, check the disks with `holdfast explain cluster`";
        [Explain]
            "a server holds the share, the keyspace or the store, and does not report its state"
            => "if this lasts, read the log of that server, and restart it";
    }
    NodeRemoved "NodeRemoved" {
        [Refusal]
            "the storage node was removed permanently"
            => "let it join with a new identity and an empty disk";
    }
    NoPlacement "NoPlacement" {
        [Refusal]
            "fewer storage nodes or zones can take a replica than the volume needs; the message gives the cause for \
             each"
            => "do what the message suggests; in Kubernetes, the operator tries again";
    }
    NoReplica "NoReplica" {
        [Refusal]
            "the storage node has no replica of the volume"
            => "ask the leader of the volume; clients of Holdfast do";
    }
    NotAllowed "NotAllowed" {
        [Refusal]
            "the certificate does not permit this request, or the storage node does not know it"
            => "use a certificate of the role that the message names";
    }
    NotAnInitialMember "NotAFounder" {
        [Refusal]
            "a request to bootstrap a storage cluster went to a storage node that it does not list"
            => "send it to the storage nodes that it lists";
    }
    NotPaused "NotHeld" {
        [Refusal]
            "writes to the volume are not paused any more for this group snapshot, or are paused for another one"
            => "try again";
    }
    NotLeader "NotLeader" {
        [Refusal]
            "another storage node leads the metadata plane or the volume; the header `holdfast-leader` names it if it \
             is known"
            => "ask there; clients of Holdfast do";
    }
    NotReady "NotReady" {
        [Refusal]
            "the storage node cannot answer: it belongs to no storage cluster yet, its disk is being formatted or \
             is not usable, it stops, it has too many requests, or it does not know the version of a member yet"
            => "correct the cause that the message gives, or try again";
    }
    NotYourself "NotYourself" {
        [Refusal]
            "a storage node tried to register under the identity of another" => "report this bug";
    }
    Refused "Refused" {
        [Refusal]
            "the storage node cannot bootstrap the storage cluster, revive a disk, read a replica for a salvage, or \
             take its part of a group snapshot"
            => "correct the cause that the message gives";
        [Health]
            "the storage cluster refused to attach the volume to this Kubernetes node"
            => "correct the cause that the message gives";
    }
    SnapshotConflict "SnapshotConflict" {
        [Refusal]
            "the volume has another snapshot with this name"
            => "delete that snapshot, or use another name";
    }
    SnapshotDamaged "SnapshotDamaged" {
        [Refusal]
            "this replica cannot read a block of the snapshot, or which blocks it has"
            => "ask a storage node with another replica";
    }
    SnapshotDeleted "SnapshotDeleted" {
        [Refusal]
            "the snapshot was deleted while it was being taken" => "try again to take another";
    }
    SnapshotNotReady "SnapshotNotReady" {
        [Refusal] "the snapshot is not on a disk yet" => "try again";
    }
    StalePlan "StalePlan" {
        [Refusal]
            "a volume was deleted completely after the placement was planned"
            => "try again; the leader does so itself";
    }
    NoServer "NoServer" {
        [Explain, Refusal, Health, Volume("Reconciling"), Keyspace("Reconciling"), S3("Reconciling"), Tables("Reconciling")]
            "no server serves the share, the keyspace or the volume of the store, and its calls wait"
            => "check the pods of the Deployment `NAME-shares`, `NAME-keyspaces`, `NAME-s3` or `NAME-tables`; \
                without Kubernetes, start the cluster with `--serve share`, `etcd`, `s3` or `tables`";
    }
    ServerFailed "ServerFailed" {
        [Explain, Volume("Reconciling"), Keyspace("Reconciling"), S3("Reconciling"), Tables("Reconciling")]
            "the server of the share, the keyspace or the store has failed to serve it, and tries again"
            => "correct the cause that the message gives";
    }
    ShareFull "ShareFull" {
        [Explain]
            "the file system of a share is full, so writes that need space fail"
            => "delete files, or grow it: `holdfast share set NAME --size SIZE`, or its claim on Kubernetes";
    }
    ServiceFilling "ServiceFilling" {
        [Explain]
            "a share, a keyspace, an S3 store or a part of a table store uses at least 85 % of its size"
            => "delete what is not needed, or raise its size";
    }
    UnsuitableFileSystem "UnsuitableFileSystem" {
        [Explain, Volume("Stalled")]
            "the share was made from a volume whose content a server cannot use"
            => "create an empty share and copy the files";
    }
    TooManyHolders "TooManyHolders" {
        [Refusal] "the volume is shared by 16 hosts, or the share by 256, which is the maximum" => "detach it from one of them";
    }
    TooManySnapshots "TooManySnapshots" {
        [Refusal] "the volume has 64 snapshots, which is the maximum" => "delete some";
    }
    TooManyWatchers "TooManyWatchers" {
        [Refusal] "32 clients watch this storage node, which is the maximum" => "end some of them";
    }
    UnknownDisk "UnknownDisk" {
        [Refusal]
            "the disk does not exist, or no longer exists"
            => "list the disks with `holdfast disk list`";
    }
    UnknownEpoch "UnknownEpoch" {
        [Refusal]
            "the request names an attachment that the volume never had"
            => "see the current one with `holdfast volume get NAME`";
    }
    UnknownNode "UnknownNode" {
        [Refusal]
            "the storage node does not exist, or no longer exists"
            => "list them with `holdfast node list`";
    }
    UnknownReplica "UnknownReplica" {
        [Refusal]
            "the replica does not belong to the volume, or no longer does"
            => "see `holdfast volume get NAME`";
    }
    UnknownSnapshot "UnknownSnapshot" {
        [Refusal]
            "the snapshot does not exist, or no longer exists"
            => "list them with `holdfast snapshot list`";
        [Volume("Stalled")]
            "the snapshot that the volume is created from does not exist" => "delete the object";
    }
    UnknownVolume "UnknownVolume" {
        [Refusal]
            "the volume does not exist, or no longer exists"
            => "list them with `holdfast volume list`";
        [Volume("Stalled")]
            "the volume that this one is cloned from does not exist" => "delete the object";
    }
    UnsafeChange "UnsafeChange" {
        [Refusal]
            "the change breaks a rule that the message names, usually because another volume took the space in between"
            => "try again; if it fails again, do what the message says";
    }
    VolumeDiffers "VolumeDiffers" {
        [Refusal]
            "a volume of this name or identifier exists with another size, block size, origin, number or spread of \
             replicas"
            => "choose another name, or request the volume as it is";
    }
    VolumeNotReady "VolumeNotReady" {
        [Refusal]
            "a volume of the group snapshot is being created or deleted"
            => "wait until it is created, or leave it out";
    }
    VolumeUnavailable "VolumeUnavailable" {
        [Refusal]
            "the volume has no leader, and only a leader knows its attachment and its snapshots"
            => "start the storage nodes that do not run; if they are lost, save the data with `holdfast volume \
                salvage NAME --to NEW`, or give it up with `holdfast volume delete NAME --force`";
    }

    // Health of volumes, as the CSI driver reports it.

    NotAttached "NotAttached" {
        [Health]
            "the agent on the Kubernetes node does not serve the volume"
            => "delete the pod, so that it starts again";
    }
    NotServed "NotServed" {
        [Health] "the agent is still attaching or detaching the volume" => "wait";
    }
    Fenced "Fenced" {
        [Health]
            "the volume was attached elsewhere, and every request from this Kubernetes node fails"
            => "delete the pod, so that it starts again";
        [Explain]
            "a mirror has taken the volume from its users, because this site hands over or is no longer the primary"
            => "see `holdfast mirror status NAME`, or the conditions of the VolumeMirror";
    }
    OtherEpoch "OtherEpoch" {
        [Health]
            "the volume was attached again since the pod started"
            => "delete the pod, so that it starts again";
    }
    DeviceFailed "DeviceFailed" {
        [Health]
            "the agent cannot serve the device of the volume"
            => "correct the cause that the message gives, then delete the pod, so that it starts again";
    }
    NoQuorum "NoQuorum" {
        [Health]
            "requests wait, because too few replicas of the volume answer"
            => "start the storage nodes that do not run";
    }
    ReplicasMissing "ReplicasMissing" {
        [Health]
            "the volume works, but a replica is missing or behind"
            => "check the storage node that the message names, and start it if it does not run; `kubectl holdfast \
                explain volume NAME` says whether a repair makes progress";
    }
    FileSystemReadOnly "FileSystemReadOnly" {
        [Health]
            "the file system is read-only after an error"
            => "delete the pod: the file system is checked before the next one uses it";
    }
    AgentSilent "AgentSilent" {
        [Health]
            "the agent on the Kubernetes node does not answer"
            => "check the pod of the agent on that Kubernetes node";
    }
    NoNode "NoNode" {
        [Health]
            "the Kubernetes node has no connection to any storage node of its volumes"
            => "start the storage nodes, or repair its network";
    }
    NodesUnreachable "NodesUnreachable" {
        [Health]
            "the Kubernetes node has no connection to some storage nodes of its volumes"
            => "start these storage nodes, or repair the network";
    }

    // Backups and encryption.

    StoreOpen "StoreOpen" {
        [Store("Ready")] "the store answers, and the key opens it" => "nothing";
    }
    Complete "Complete" {
        [Backup("Ready")] "the backup is in the store, and can be restored" => "nothing";
    }
    Scheduled "Scheduled" {
        [Schedule("Ready")] "backups are made at the times of the schedule" => "nothing";
        [SnapshotSchedule("Ready")] "snapshots are taken at the times of the schedule" => "nothing";
    }
    Suspended "Suspended" {
        [Schedule("Ready"), SnapshotSchedule("Ready")] "`spec.suspend` is set" => "remove it to continue";
    }
    MoverNotReady "MoverNotReady" {
        [Store("Reconciling"), Backup("Reconciling"), Volume("Reconciling")]
            "the pod that copies backups is starting or does not answer, or its StorageCluster is not ready"
            => "wait; if it stays, check the pod that the message names";
    }
    InvalidStore "InvalidStore" {
        [Store("Stalled")]
            "an address, a limit or a Secret of the store is missing or invalid"
            => "correct what the message names";
    }
    WrongKey "WrongKey" {
        [Store("Stalled")]
            "the key in `spec.keySecret` does not open the store"
            => "put one of the keys that the message names into the Secret";
    }
    OtherStore "OtherStore" {
        [Store("Stalled")]
            "the location has no store, or another one than before; nothing is written there"
            => "repair the bucket; to begin a new store there, create the BackupStore again";
        [Mirror("Stalled")]
            "the site has followed a mirror of which the store has no journal"
            => "use the store of the other site; to begin anew, delete the VolumeMirror and create it again";
    }
    NotAtomic "NotAtomic" {
        [Store("Stalled")]
            "the server lets two writers create the same object"
            => "use another server, or set `spec.singleWriter` if nothing else writes to the store";
    }
    StoreDenied "StoreDenied" {
        [Store("Stalled"), Backup("Reconciling"), Volume("Reconciling")]
            "the server refuses the credentials"
            => "check `spec.credentialsSecret`, the region, and the clock of the Kubernetes node";
    }
    StoreFailing "StoreFailing" {
        [Store("Reconciling"), Backup("Reconciling"), Volume("Reconciling"), Mirror("Reconciling")]
            "the server does not answer, is full, or reports errors"
            => "repair it; the work continues by itself";
    }
    StoreNotReady "StoreNotReady" {
        [Backup("Reconciling"), Schedule("Reconciling"), Volume("Reconciling"), Mirror("Reconciling")]
            "the BackupStore does not exist, or is not ready"
            => "see `kubectl get backupstores --output wide`";
    }
    StoreForbidden "StoreForbidden" {
        [Backup("Stalled"), Schedule("Stalled"), Mirror("Stalled")]
            "the BackupStore is read-only, or does not allow this to the namespace"
            => "change the field of the BackupStore that the message names";
    }
    BackupDamaged "BackupDamaged" {
        [Store("Degraded"), Backup("Stalled"), Volume("Stalled")]
            "the store has lost or changed data of the backups that the message names"
            => "make new backups, which do not depend on that data; restore another one";
        [Mirror("Reconciling")]
            "the store has lost or changed data of the last point; the site keeps the point before"
            => "wait for the next point, which stores that data again; without a primary, force the takeover";
    }
    CheckFailed "CheckFailed" {
        [Store("Degraded")]
            "the daily check did not finish, so space is not freed and object locks are not extended"
            => "repair what the message names; the check is repeated";
    }
    StoreChanged "StoreChanged" {
        [Store("Degraded")]
            "the object of a key was lost, locks keep a former mode, or locked backups were deleted outside their schedule"
            => "find out who changes the store; `holdfast backup store rewind --to TIME` brings locked backups back; \
                the other causes are reported for a day, or until the pod of the mover is deleted";
    }
    SourceNotReady "SourceNotReady" {
        [Backup("Reconciling"), Revert("Reconciling")]
            "the claim is not bound, the VolumeSnapshot is not ready, or the volume has no quorum"
            => "wait; `kubectl holdfast explain pvc NAMESPACE/CLAIM` says what is missing";
        [Mirror("Reconciling")]
            "the volume of a member has no quorum, or its storage cluster does not answer or refuses a step"
            => "run `kubectl holdfast explain pvc NAMESPACE/CLAIM` for the claim";
    }
    InvalidSource "InvalidSource" {
        [Backup("Stalled")]
            "the source does not exist, or is no volume of the StorageCluster of this store"
            => "create the source, or a VolumeBackup of another one";
        [Revert("Stalled")]
            "the claim or the VolumeSnapshot does not exist, they do not belong together, or servers hold the volume"
            => "create a VolumeRevert with other names, or a new claim from the VolumeSnapshot";
    }
    Copying "Copying" {
        [Backup("Reconciling")] "the snapshot is taken, and is copied or waits for other backups" => "wait";
        [Mirror("Reconciling")]
            "the first point, or the one for a change of the role, is being copied"
            => "wait";
    }
    SnapshotUnreadable "SnapshotUnreadable" {
        [Backup("Reconciling")]
            "no replica delivers the snapshot"
            => "start the storage nodes of the volume; if all run, check the network from the mover to them; the \
                backup continues by itself";
    }
    SourceDamaged "SourceDamaged" {
        [Backup("Stalled")]
            "every replica has lost a block of the snapshot"
            => "make a new backup, once the block is written again; a schedule does so at its next time";
    }
    BackupGone "BackupGone" {
        [Backup("Stalled"), Volume("Stalled")]
            "the backup is not in the store: it was deleted or cancelled, or its snapshot was deleted before it was \
             complete"
            => "delete this object; `kubectl holdfast backup list` shows the backups";
        [Mirror("Reconciling")]
            "a backup of the last point was deleted; the site keeps the point before"
            => "wait for the next point; without a primary, force the takeover";
    }
    Restoring "Restoring" {
        [Volume("Reconciling")] "the data of a backup is being written to the volume" => "wait";
    }
    RestoreFailed "RestoreFailed" {
        [Volume("Reconciling")]
            "the volume did not accept the data of the backup"
            => "check its storage nodes and their free space; the restore continues by itself";
        [Event] "a claim cannot be restored from its VolumeBackup now" => "do what the message says";
        [Mirror("Reconciling")]
            "a volume of the standby did not accept the data of a point"
            => "check its storage nodes and their free space; the mirror continues by itself";
    }
    Restored "Restored" {
        [Event] "a claim was restored from its VolumeBackup" => "nothing";
    }
    NotFlushed "NotFlushed" {
        [Event]
            "the file system was not flushed or frozen for a backup, which therefore has the state after a loss of power"
            => "check the pod of the CSI plugin on the Kubernetes node of the volume";
    }
    InvalidSchedule "InvalidSchedule" {
        [Schedule("Stalled"), Schedule("Protected"), SnapshotSchedule("Stalled")]
            "a cron expression, the time zone or the selector is invalid" => "correct it";
    }
    BackedUp "BackedUp" {
        [Schedule("Protected")] "every selected claim has a recent backup" => "nothing";
    }
    FirstBackup "FirstBackup" {
        [Schedule("Protected"), Schedule("RestoreTested")] "the first backup or test of a claim is not complete yet" => "wait";
    }
    NoClaims "NoClaims" {
        [Schedule("Protected"), SnapshotSchedule("Reconciling")]
            "the selector matches no bound claim of Holdfast" => "correct `spec.selector`";
    }
    BackupOld "BackupOld" {
        [Schedule("Protected")]
            "the last backup of a claim is older than two intervals of the schedule"
            => "see `kubectl get volumebackups --output wide`";
    }
    RestoreTestPassed "RestoreTestPassed" {
        [Schedule("RestoreTested")] "the last restore test of every claim has passed" => "nothing";
    }
    RestoreTestFailed "RestoreTestFailed" {
        [Schedule("RestoreTested")]
            "a backup was not restored, or its file system has errors"
            => "read the message; `kubectl holdfast backup verify` marks what the store has lost, so that the next \
                backup replaces it; the condition stays until a later test passes";
    }
    KeyUnavailable "KeyUnavailable" {
        [Volume("Reconciling"), Volume("Degraded"), Backup("Reconciling")]
            "the key of an encrypted volume cannot be wrapped or unwrapped; attached volumes continue to work"
            => "repair the Secret or the KMS plugin of `spec.encryption` in the StorageCluster";
    }

    // Conditions of a Keyspace, an S3Store, a BucketClaim and a TableStore.
    Serving "Serving" {
        [Keyspace("Ready"), S3("Ready"), Bucket("Ready"), Tables("Ready")] "clients can use it" => "nothing";
    }
    ClaimPending "ClaimPending" {
        [Keyspace("Reconciling")]
            "the volume of the keyspace is being created, restored or grown"
            => "wait; if it stays, run `kubectl holdfast explain pvc NAMESPACE/NAME-etcd`";
        [S3("Reconciling"), Tables("Reconciling")]
            "a volume of the store is being created, restored or grown"
            => "wait; if it stays, run `kubectl holdfast explain pvc NAMESPACE/CLAIM` for the claim that the \
                message names";
        [Mirror("Reconciling")]
            "the claim of a member is being created or grown, or its Keyspace, S3Store or TableStore \
             does not exist at this site"
            => "create that object; if it stays, run `kubectl holdfast explain pvc NAMESPACE/CLAIM` for the claim";
    }
    Importing "Importing" {
        [Keyspace("Reconciling")]
            "an import has begun and has not finished, so the keyspace refuses its clients"
            => "if the import still runs, wait; otherwise remove the cause that it has reported, such as a `spec.size` \
                that is too small, and repeat it";
        [Explain]
            "an import into a keyspace has not finished"
            => "if the import still runs, wait; otherwise remove the cause that it has reported, and repeat it";
    }
    ClaimTerminating "ClaimTerminating" {
        [Keyspace("Degraded")]
            "its claim was deleted, and ends with the Keyspace, whatever `spec.deletionPolicy` says"
            => "to keep the data beyond that, back up the claim, and create another Keyspace from the backup";
        [Tables("Degraded")]
            "one of its claims was deleted, and ends with the TableStore, whatever `spec.deletionPolicy` says"
            => "to keep the data beyond that, back up the store, and create another TableStore from the backups";
    }
    KeyspaceFull "KeyspaceFull" {
        [Keyspace("Stalled")]
            "the keyspace refuses puts; it still reads, deletes and compacts"
            => "raise `spec.size`, or compact its history, which `spec.historySeconds` does regularly";
        [Explain]
            "a keyspace has reached its size, and refuses puts"
            => "compact its history, or grow it: `holdfast keyspace set NAME --size SIZE`, or `spec.size` on Kubernetes";
    }
    ClaimLost "ClaimLost" {
        [Keyspace("Stalled")]
            "the claim or the volume of the keyspace was deleted; it is not replaced by an empty one"
            => "delete the Keyspace and its claim `NAME-etcd`, and create it again with a backup as its `spec.source`";
        [S3("Stalled")]
            "a claim or a volume of the store was deleted; it is not replaced by an empty one"
            => "create another S3Store, with backups of this one as its `spec.source`; then delete this one, and \
                create its BucketClaims again with the new `spec.store`";
        [Tables("Stalled")]
            "a claim or a volume of the store was deleted, or is not in its source; it is not replaced by an empty one"
            => "delete the TableStore and its claims, and create it again with the backups of all parts as its `spec.source`";
    }
    StoreFull "StoreFull" {
        [S3("Stalled")]
            "the store or its index is full, so it refuses uploads; it still reads and deletes"
            => "raise `spec.size` or `spec.maxSize`, for the index `spec.indexSize`, or delete objects and their older \
                versions";
        [Explain]
            "an S3 store or its index has reached its size, and refuses uploads"
            => "delete objects and their older versions, or grow it: `holdfast s3 set NAME --size SIZE`, or \
                `spec.size` on Kubernetes";
    }
    WaitingForStore "WaitingForStore" {
        [Bucket("Reconciling"), Bucket("DeletionBlocked")]
            "the S3Store of the claim does not exist, or does not answer"
            => "run `kubectl get s3stores`; create one if there is none, and delete one that has lost its index";
    }
    NamespaceForbidden "NamespaceForbidden" {
        [Bucket("Stalled")]
            "the S3Store does not admit claims of this namespace"
            => "add the namespace to `spec.namespaces` of the store, or name another store";
    }
    BucketLost "BucketLost" {
        [Bucket("Stalled")]
            "the bucket was deleted in the store; it is not replaced by an empty one"
            => "to get an empty one, delete the claim and create it again; to get its objects, restore backups of the \
                store to another S3Store";
    }
    BucketsExist "BucketsExist" {
        [S3("DeletionBlocked")]
            "the store has buckets, or no server can say that it has none"
            => "delete them with `kubectl holdfast s3 bucket delete STORE BUCKET`, or \
                set `spec.deletionPolicy` to `Retain`";
        [Bucket("DeletionBlocked")]
            "the bucket has Object Lock and is not empty"
            => "delete its versions when their locks have ended, or set `spec.deletionPolicy` to `Retain`";
    }
    TableStoreFull "TableStoreFull" {
        [Tables("Stalled")]
            "a part of the store is full, so it refuses writes that need space; it still reads and deletes"
            => "raise `spec.size` or `spec.maxSize`, or delete items, indexes or tables";
        [Explain]
            "a part of a table store has reached its size, and refuses writes that need space"
            => "delete items, indexes or tables, or grow it: `holdfast tables set NAME --size SIZE`, or `spec.size` on \
                Kubernetes";
    }
    PartsDiffer "PartsDiffer" {
        [Tables("Stalled")]
            "the volumes of the store are not of one store and one instant, so it refuses its clients"
            => "delete the TableStore and its claims, and create it again with the backups of one group as its `spec.source`";
        [Explain]
            "the volumes of a table store are not of one store and one instant, so it refuses its clients"
            => "create another store from one snapshot or one backup of all its volumes";
    }

    // Conditions of a VolumeMirror.

    Mirroring "Mirroring" {
        [Mirror("Ready")]
            "this site is primary, and commits a point in every interval"
            => "nothing";
    }
    Following "Following" {
        [Mirror("Ready")]
            "this site is a standby, and has a whole point"
            => "nothing";
    }
    NoPoint "NoPoint" {
        [Mirror("Reconciling")]
            "the store or this site has no whole point of the mirror yet"
            => "wait; if it stays, check that both sites use the same store, namespace and name";
    }
    NoMembers "NoMembers" {
        [Mirror("Reconciling")]
            "the selector selects no claim that has a volume of Holdfast"
            => "create the claims, or correct `spec.selector`";
    }
    InvalidMirror "InvalidMirror" {
        [Mirror("Stalled")]
            "the selector or the interval is invalid, there are more than 64 members, or a member belongs to another mirror"
            => "correct what the message names";
    }
    StandbyUnfit "StandbyUnfit" {
        [Mirror("Stalled")]
            "the volume of a member has another block size or kind than at the primary, or lacks its encryption"
            => "set `spec.storageClassName` to a class like that of the primary, and delete the claim";
    }
    MembersInUse "MembersInUse" {
        [Mirror("Reconciling")]
            "the primary is to become a standby, and pods still use its claims"
            => "stop the pods that the message names";
    }
    WaitingForRelease "WaitingForRelease" {
        [Mirror("Reconciling")]
            "the standby is to become primary, and the other site still is"
            => "set `spec.role` to `Standby` there; if that site is lost, set `spec.takeOverAfter` here";
    }
    OtherPrimary "OtherPrimary" {
        [Mirror("Stalled")]
            "another site is primary, so the volumes of this one are fenced or are not mirrored"
            => "set `spec.role` to `Standby`, or take the mirror back with `spec.takeOverAfter`";
    }
    Diverged "Diverged" {
        [Mirror("Stalled"), Mirror("Diverged")]
            "this site has writes that the primary lacks; its volumes are fenced, and kept as snapshots and backups"
            => "set `spec.role` to `Standby` and `spec.resyncAfter` to follow the primary, or `spec.takeOverAfter` to continue with this data";
    }
    SiteSetBack "SiteSetBack" {
        [Mirror("Stalled")]
            "the volumes of the primary lack its own last point, as after a restore of its disks; they are fenced"
            => "set `spec.role` to `Standby` and `spec.resyncAfter`, which fetches that point, and then `spec.role` to `Primary`";
    }
    MirrorBehind "MirrorBehind" {
        [Mirror("Degraded")]
            "the last point of this site is older than three intervals"
            => "see the condition `Ready` at both sites; if both are ready, compare their clocks";
    }
    ClockSkew "ClockSkew" {
        [Mirror("Degraded")]
            "the last point has a time in the future, so the lag is not known; the data is not affected"
            => "set the clocks of both sites";
    }
    DrillFailed "DrillFailed" {
        [Mirror("Degraded")]
            "the claims of a drill cannot be created; the mirror is not affected"
            => "do what the message says, or remove `spec.drill`";
    }
    Standby "Standby" {
        [Volume("Reconciling")]
            "the volume is new, and waits for its VolumeMirror"
            => "wait; if it stays, see the conditions of the VolumeMirror";
        [Volume("Ready")]
            "a mirror holds the volume, so no pod can use it"
            => "promote the VolumeMirror, or use the copies of a drill";
    }

    // Reverts, and schedules of snapshots.

    Reverted "Reverted" {
        [Revert("Ready")] "the claim has got the content of the snapshot" => "start its pods";
    }
    Reverting "Reverting" {
        [Revert("Reconciling"), Volume("Reconciling")] "the slots that differ are being copied" => "wait";
        [Explain, Refusal]
            "the volume is being reverted to a snapshot, and nobody can use it meanwhile"
            => "if no VolumeRevert or command is at work, run `holdfast volume revert VOLUME SNAPSHOT` again";
    }
    RevertFailed "RevertFailed" {
        [Revert("Stalled")]
            "the copy has failed, such as for lack of space, and is repeated; no pod can use the claim"
            => "remove the cause, or delete the VolumeRevert, which gives the claim its former content";
    }
    RevertExpired "RevertExpired" {
        [Revert("Stalled")]
            "the revert could not begin within an hour, and never will"
            => "stop the pods of the claim, and create the VolumeRevert again";
    }
    SnapshotRefused "SnapshotRefused" {
        [SnapshotSchedule("Stalled")]
            "a VolumeSnapshot cannot be created, or has an error; the earlier ones stay"
            => "remove the cause that the message gives";
    }
}
