//! StorageClass parameters of other drivers, which users bring along when they migrate.
//!
//! A driver gets every parameter of the class and may ignore unknown ones. But the author of the class relies on these:
//! if they were ignored, a volume could have another number of replicas than requested, or no encryption, without any
//! notice.

/// The parameter in lower case, whose it is, and what to use instead.
const KNOWN: [(&str, &str, &str); 16] = [
    ("fstype", "the former in-tree drivers of Kubernetes", "csi.storage.k8s.io/fstype"),
    ("numberofreplicas", "Longhorn", "holdfast.dev/replicas"),
    ("mkfsparams", "Longhorn", "holdfast.dev/mkfsOptions"),
    ("replicas", "other drivers", "holdfast.dev/replicas"),
    ("replicacount", "OpenEBS", "holdfast.dev/replicas"),
    ("repl", "Mayastor", "holdfast.dev/replicas"),
    ("autoplace", "LINSTOR", "holdfast.dev/replicas"),
    ("placementcount", "LINSTOR", "holdfast.dev/replicas"),
    ("linstor.csi.linbit.com/autoplace", "LINSTOR", "holdfast.dev/replicas"),
    ("linstor.csi.linbit.com/placementcount", "LINSTOR", "holdfast.dev/replicas"),
    ("iops", "cloud drivers", "holdfast.dev/maxReadIops and holdfast.dev/maxWriteIops"),
    ("throughput", "cloud drivers", "holdfast.dev/maxReadBps and holdfast.dev/maxWriteBps"),
    ("encrypted", "other drivers", ENCRYPTION),
    ("encryption", "other drivers", ENCRYPTION),
    ("kmskeyid", "cloud drivers", ENCRYPTION),
    ("encryptionkmsid", "Ceph", ENCRYPTION),
];
const ENCRYPTION: &str = "holdfast.dev/encryption, with secret or kms";

/// Whose the parameter is, and what to use instead.
pub fn known(key: &str) -> Option<(&'static str, &'static str)> {
    let key = key.trim().to_ascii_lowercase();
    KNOWN.iter().find(|(known, ..)| *known == key).map(|(_, whose, ours)| (*whose, *ours))
}
