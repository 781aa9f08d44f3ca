//! The CSI driver `csi.holdfast.dev`, in its two modes.
//!
//! **controller**, one per StorageCluster: a volume is a `Volume` object, which the operator carries out; an attachment
//! is an epoch, which the driver requests from the storage nodes and ends there. **node**, one per Kubernetes node: it
//! mounts the loop device, which the attach agent creates, where kubelet needs it, with a file system on it. No volume
//! data passes through either mode, and both may die at any time: all state that must outlive them is in the cluster,
//! in the agent, in the kernel's mounts, or in a small file per staged volume.
//!
//! Placement, repair, fencing and devices are handled elsewhere. Pure functions make the decisions (`controller::spec`,
//! `controller::capacity`, `controller::outcome`, `node::plan`, `capability`); the services around them lock, call and
//! translate.
//!
//! Invariants:
//! 1. At most one RPC changes a volume at a time, even after its caller has given up; another one gets ABORTED.
//! 2. Every RPC may be repeated, and continues where the previous attempt stopped.
//! 3. A file system is created only on a device without data.
//! 4. A device is used only in the epoch that was granted to its attachment.

#![forbid(unsafe_code)]

mod authority;
pub mod bugs;
pub mod capability;
pub mod controller;
pub mod identity;
pub mod locks;
pub mod metrics;
pub mod names;
pub mod node;
pub mod registration;
pub mod rpc;
pub mod server;

/// The driver's name in Kubernetes: in its CSIDriver object, in its classes, and of its directory below kubelet's.
pub const DRIVER: &str = "csi.holdfast.dev";

/// Key of a node's topology segment; its value is the name of the Kubernetes node, shortened by [`names::node_label`].
pub const TOPOLOGY_NODE: &str = holdfast_crds::names::TOPOLOGY_NODE;

/// Key of the topology segment of nodes that can serve devices. Volumes are accessible from all of these. Its value is
/// always `true`: the kubelet does not register a driver that changes a value.
pub const TOPOLOGY_DEVICES: &str = "topology.holdfast.dev/devices";

/// The Container Storage Interface 1.13.
#[allow(clippy::all, rustdoc::all)]
pub mod csi {
    include!("generated/csi.v1.rs");
}

/// Kubelet's plugin registration v1.
#[allow(clippy::all, rustdoc::all)]
pub mod kubelet {
    include!("generated/pluginregistration.rs");
}

/// Keys of `publish_context` and `volume_context`, by which the controller passes data to the node service.
pub mod context {
    /// Identifier of the volume in the cluster and in the agent.
    pub const VOLUME_ID: &str = "volumeId";
    /// Replaces [`VOLUME_ID`] for an encrypted volume, so that a node plugin of a former version refuses it instead of
    /// writing plaintext.
    pub const ENCRYPTED_VOLUME_ID: &str = "encryptedVolumeId";
    /// Replaces [`VOLUME_ID`] for a share, whose key only its servers get.
    pub const SHARE_ID: &str = "shareId";
    /// Where to ask for a share: `host:port`, with commas between several.
    pub const SERVERS: &str = "servers";
    /// Set if the kernel is to keep no names and attributes of a share.
    pub const NO_SHARE_CACHE: &str = "noShareCache";
    /// The wrapped key of an encrypted volume.
    pub const WRAPPED_KEY: &str = "wrappedKey";
    /// The attachment's epoch, decimal.
    pub const EPOCH: &str = "epoch";
    /// Set if the attachment may only read.
    pub const READ_ONLY: &str = "readOnly";
    /// Where the replicas are: `[{"node":"<id>","address":"host:port"}]`.
    pub const NODES: &str = "nodes";
    /// Arguments for mkfs, from the volume's class.
    pub const MKFS_OPTIONS: &str = "mkfsOptions";
    /// What writes do on full disks, from the volume's class.
    pub const WHEN_FULL: &str = "whenFull";
    /// How long the volume is kept after its claim was deleted.
    pub const TRASH_PERIOD: &str = "trashPeriod";
    /// How often the file system is trimmed, from the volume's class.
    pub const TRIM_EVERY: &str = "trimEvery";
    /// The file system to use if the capability names none.
    pub const FILE_SYSTEM: &str = "fsType";
    /// Set if the volume was created from a snapshot or another volume: it may already contain a file system.
    pub const HAS_SOURCE: &str = "hasSource";
}
