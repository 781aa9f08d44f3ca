//! Generates `docs/reference/conditions.md` from the table of reason codes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use holdfast_crds::names::condition;
use holdfast_reasons::{Meaning, Place, Reason, ReasonCode};

/// A kind of object, with its conditions in the order of the page, and what each means while it is true.
struct Kind {
    name: &'static str,
    place: fn(&'static str) -> Place,
    conditions: &'static [(&'static str, &'static str)],
    note: &'static str,
}

#[derive(Default)]
struct Explanations {
    /// The heading of the section that explains each row first.
    first_headings: BTreeMap<String, &'static str>,
    /// The reasons of the present section that an earlier one explains, by the heading of that.
    references: BTreeMap<&'static str, Vec<String>>,
}

/// The introduction says this once for all kinds.
const STALLED: &str = "it makes no progress until somebody acts";

const KINDS: [Kind; 14] = [
    Kind {
        name: "StorageCluster",
        place: Place::Cluster,
        conditions: &[
            (condition::READY, "all storage nodes are connected, and nothing is being changed"),
            (condition::RECONCILING, "it is changing to what its spec asks for, or waits for storage nodes"),
            (condition::STALLED, STALLED),
            (condition::AVAILABLE, "volumes can be created, attached and changed"),
            (condition::DEGRADED, "it works with less than its spec asks for"),
            (condition::DISK_PRESSURE, "disks are full or almost full"),
            (condition::DRAINS_BLOCKED, "no Kubernetes node with a storage node can be drained"),
            (condition::NO_REDUNDANCY, "the loss of one storage node may stop volumes"),
            (condition::CSI_READY, "pods can use its volumes"),
            (condition::DELETION_BLOCKED, "it is to be deleted, and something prevents that"),
        ],
        note: "",
    },
    Kind {
        name: "Volume",
        place: Place::Volume,
        conditions: &[
            (condition::READY, "the volume can be used"),
            (
                condition::RECONCILING,
                "it is changing to what its spec asks for, or the operator does not know its state",
            ),
            (condition::STALLED, STALLED),
            (condition::DEGRADED, "it works, but a replica is missing or behind"),
            (condition::NO_REDUNDANCY, "the loss of one storage node may stop it"),
            (condition::DELETION_BLOCKED, "it is to be deleted, and something prevents that"),
        ],
        note: "`Stalled` and `DeletionBlocked` also have the codes of [refused requests](#refused-requests), which the \
               operator repeats. `status.lastError` has the same code, with the time of the first refusal.\n\nIf the \
               storage cluster has a volume without a Volume object, the operator creates the object, with the \
               annotation `holdfast.dev/adopted-volume-id`. It does the same if a Volume is deleted while a \
               PersistentVolume needs its data. To delete a volume, delete its claim.",
    },
    Kind {
        name: "StorageNode",
        place: Place::Node,
        conditions: &[
            (condition::READY, "the storage node is connected"),
            (condition::SCHEDULABLE, "new replicas can be created on it"),
            (condition::DISK_PRESSURE, "its disk is full or almost full"),
        ],
        note: "The operator creates StorageNodes and StorageDisks to show the state of the storage cluster. Changes of \
               these objects have no effect.",
    },
    Kind {
        name: "StorageDisk",
        place: Place::Disk,
        conditions: &[
            (condition::READY, "the disk works"),
            (condition::SCHEDULABLE, "new replicas can be created on it"),
        ],
        note: "",
    },
    Kind {
        name: "BackupStore",
        place: Place::Store,
        conditions: &[
            (condition::READY, "backups can be made and restored"),
            (condition::RECONCILING, "it waits for its mover or for its server"),
            (condition::STALLED, "it is unusable until somebody acts"),
            (condition::DEGRADED, "it works, but has lost data or was not maintained"),
        ],
        note: "",
    },
    Kind {
        name: "VolumeBackup",
        place: Place::Backup,
        conditions: &[
            (condition::READY, "the backup can be restored"),
            (condition::RECONCILING, "it is being made, or waits for something"),
            (condition::STALLED, STALLED),
        ],
        note: "",
    },
    Kind {
        name: "VolumeBackupSchedule",
        place: Place::Schedule,
        conditions: &[
            (condition::READY, "it creates backups"),
            (condition::RECONCILING, "it waits for its store"),
            (condition::STALLED, STALLED),
            (condition::PROTECTED, "every selected claim has a recent backup"),
            (condition::RESTORE_TESTED, "the last restore test of every claim has passed"),
        ],
        note: "",
    },
    Kind {
        name: "VolumeSnapshotSchedule",
        place: Place::SnapshotSchedule,
        conditions: &[
            (condition::READY, "it takes snapshots"),
            (condition::RECONCILING, "it waits for claims"),
            (condition::STALLED, "a claim gets no snapshots until somebody acts"),
        ],
        note: "",
    },
    Kind {
        name: "VolumeRevert",
        place: Place::Revert,
        conditions: &[
            (condition::READY, "the revert is complete"),
            (condition::RECONCILING, "it copies, or waits for the claim"),
            (condition::STALLED, STALLED),
        ],
        note: "",
    },
    Kind {
        name: "VolumeMirror",
        place: Place::Mirror,
        conditions: &[
            (condition::READY, "this site has the role of its spec, and a whole point"),
            (condition::RECONCILING, "it changes its role, or waits for the store, the other site or its volumes"),
            (condition::STALLED, STALLED),
            (condition::DIVERGED, "this site has writes that the primary lacks, and does not follow it"),
            (condition::DEGRADED, "its last point is too old, its age is not known, or its drill has failed"),
        ],
        note: "`Reconciling` also has the reasons of a [VolumeBackup](#volumebackup) while a point is copied.",
    },
    Kind {
        name: "Keyspace",
        place: Place::Keyspace,
        conditions: &[
            (condition::READY, "clients can use it"),
            (condition::RECONCILING, "it waits for its claim or for a server"),
            (condition::STALLED, STALLED),
            (
                condition::DEGRADED,
                "it works, but a replica of its volume is missing or behind, or its claim was deleted",
            ),
        ],
        note: "",
    },
    Kind {
        name: "S3Store",
        place: Place::S3,
        conditions: &[
            (condition::READY, "clients can use it"),
            (condition::RECONCILING, "it waits for a claim or for a server"),
            (condition::STALLED, STALLED),
            (condition::DEGRADED, "it works, but a replica of one of its volumes is missing or behind"),
            (condition::DELETION_BLOCKED, "it is deleted, and its claims may still have buckets"),
        ],
        note: "",
    },
    Kind {
        name: "BucketClaim",
        place: Place::Bucket,
        conditions: &[
            (condition::READY, "its Secrets give access to its bucket"),
            (condition::RECONCILING, "it waits for its store"),
            (condition::STALLED, STALLED),
            (condition::DELETION_BLOCKED, "it is deleted, and its keys or its bucket cannot be deleted yet"),
        ],
        note: "",
    },
    Kind {
        name: "TableStore",
        place: Place::Tables,
        conditions: &[
            (condition::READY, "clients can use it"),
            (condition::RECONCILING, "it waits for a claim or for a server"),
            (condition::STALLED, STALLED),
            (condition::DEGRADED, "it works, but a replica of a volume is missing or behind, or a claim was deleted"),
        ],
        note: "",
    },
];

/// Codes that appear elsewhere: heading, introduction, place.
const OTHERS: [(&str, &str, Place); 4] = [
    (
        "Events",
        "Most events have the reason of a condition. These reasons appear only in events, of the Volume, of the \
         claim or of the pod:",
        Place::Event,
    ),
    (
        "Refused requests",
        "A storage node that refuses a request gives a code. The command line prints it in parentheses, a Volume has \
         it in `status.lastError`, and clients of the gRPC interface get it in the header `holdfast-reason`.",
        Place::Refusal,
    ),
    (
        "`holdfast explain`",
        "`holdfast explain` and `kubectl holdfast explain` print these codes, each with the object and the numbers \
         that matter:",
        Place::Explain,
    ),
    (
        "Health of volumes in Kubernetes",
        "The CSI driver reports these codes to Kubernetes for a volume, or for the storage of a Kubernetes node:",
        Place::Health,
    ),
];

/// Pages with more about a reason, relative to the generated one.
fn details(reason: Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::ClaimDeleted | Reason::DiskGivenUp | Reason::EmptyDisk | Reason::FormerDisk => {
            "../operations/recovery.md#a-storage-nodes-claim-was-deleted"
        }
        Reason::BlocksLost | Reason::SnapshotBlocksLost => "../operations/recovery.md#blocks-are-lost",
        Reason::LogDamaged => "../operations/recovery.md#logs-are-damaged",
        Reason::DiskSetBack => "../operations/recovery.md#a-disk-was-set-back-to-an-older-state",
        Reason::DuplicateIdentity => "../operations/recovery.md#a-storage-node-runs-twice",
        Reason::TooManyGone | Reason::Away => "../operations/recovery.md#a-storage-node-is-lost",
        Reason::NoMetadataLeader => "../operations/recovery.md#the-metadata-plane-is-lost",
        Reason::CatalogueDegraded | Reason::CatalogueDiffers | Reason::ReplicaStopped => {
            "../operations/recovery.md#a-replica-of-the-metadata-plane-has-stopped"
        }
        Reason::CertificateRefused => "../operations/certificates.md#a-certificate-is-refused",
        Reason::DiskFailed | Reason::Failed | Reason::Lost => "../operations/nodes-and-disks.md#replace-a-disk",
        Reason::DisksChanged
        | Reason::DiskMissing
        | Reason::DiskWorn
        | Reason::NotSelected
        | Reason::DeviceUnusable => "../operations/devices.md",
        Reason::DiskFilling | Reason::DiskFull => "../operations/nodes-and-disks.md#full-disks",
        Reason::NoSpace => "../operations/nodes-and-disks.md#overcommit",
        Reason::NotWhole => "../operations/nodes-and-disks.md#drain-a-kubernetes-node",
        Reason::UpdatingMembers | Reason::UpdatingHosts => "../operations/upgrade.md#what-an-update-waits-for",
        Reason::UnsupportedVersion => "../operations/upgrade.md#versions",
        Reason::VolumesAttached | Reason::VolumesExist => "../operations/uninstall.md",
        Reason::HasSnapshots => "../guides/snapshots.md",
        Reason::LimitReached | Reason::TooManySnapshots => "limits.md",
        _ => return None,
    })
}

const INTRODUCTION: &str = "Each object of `holdfast.dev` has `status.conditions`. A condition has a reason, which is \
                            a code for programs, and a message with the details and what to do. Where users write the \
                            spec, `status.observedGeneration` is the generation that the status describes.";

const COMMANDS: &str = "```sh
kubectl describe volume NAME
kubectl get stc,volumes --all-namespaces --output wide     # the column Message is that of Ready
```";

const COMMON: &str = "`Ready`, `Reconciling` and `Stalled` mean the same for every kind of object, and `kubectl wait` \
                      and Helm understand them. `Stalled` means that it makes no progress until somebody acts. \
                      `Ready` is `Unknown` while the state cannot be determined. While \
                      `Reconciling` or `Stalled` is true, `Ready` has the same reason. All other conditions except \
                      `Available`, `CSIReady`, `Schedulable`, `Protected` and `RestoreTested` exist only while they are true.\n\nIn Kubernetes, \
                      run `kubectl holdfast` instead of `holdfast`.";

fn page() -> String {
    let mut page = "# Conditions and reason codes\n\n<!-- Generated from base/reasons/src/table.rs. To write it anew: \
                    REWRITE=1 cargo test -p holdfast-operator conditions -->\n"
        .to_owned();
    for part in [&wrapped(INTRODUCTION), COMMANDS, &wrapped(COMMON)] {
        write!(page, "\n{part}\n").unwrap();
    }
    let mut explanations = Explanations::default();
    for kind in KINDS {
        write!(page, "\n## {}\n\n| Condition | True means |\n|---|---|\n", kind.name).unwrap();
        for (condition, meaning) in kind.conditions.iter().filter(|(_, meaning)| *meaning != STALLED) {
            writeln!(page, "| `{condition}` | {meaning} |").unwrap();
        }
        page.push_str("\n| Condition | Reason | Meaning | What to do |\n|---|---|---|---|\n");
        for (number, (condition, _)) in kind.conditions.iter().enumerate() {
            let places: Vec<Place> = kind.conditions.iter().map(|(condition, _)| (kind.place)(condition)).collect();
            // A meaning that applies to several conditions has one row, at the first of them.
            let is_first = |meaning: &&Meaning| {
                meaning.places.contains(&places[number])
                    && !places[..number].iter().any(|place| meaning.places.contains(place))
            };
            for reason in Reason::ALL {
                for meaning in reason.meanings().iter().filter(is_first) {
                    let also = places.iter().zip(kind.conditions).skip(number + 1);
                    let also = also.filter(|(place, _)| meaning.places.contains(place));
                    let names = [*condition].into_iter().chain(also.map(|(_, (name, _))| *name));
                    let names = names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
                    page += &explanations.row(kind.name, Some(&names), *reason, meaning);
                }
            }
        }
        page += &explanations.take_references();
        if !kind.note.is_empty() {
            write!(page, "\n{}\n", wrapped(kind.note)).unwrap();
        }
    }
    for (heading, introduction, place) in OTHERS {
        write!(page, "\n## {heading}\n\n{}\n\n| Code | Meaning | What to do |\n|---|---|---|\n", wrapped(introduction))
            .unwrap();
        let mut reasons = Reason::ALL.to_vec();
        reasons.sort_by_key(|reason| reason.code().to_lowercase());
        for reason in reasons {
            for meaning in reason.meanings().iter().filter(|meaning| meaning.places.contains(&place)) {
                page += &explanations.row(heading, None, reason, meaning);
            }
        }
        page += &explanations.take_references();
    }
    page
}

impl Explanations {
    /// Empty for a meaning that an earlier section has: that becomes a reference.
    fn row(&mut self, heading: &'static str, conditions: Option<&str>, reason: Reason, meaning: &Meaning) -> String {
        let Meaning { text, action, .. } = meaning;
        let details = details(reason).map_or_else(String::new, |page| format!(" ([details]({page}))"));
        let row = format!("| `{reason}` | {text} | {action}{details} |\n");
        let first_heading = *self.first_headings.entry(row.clone()).or_insert(heading);
        if first_heading == heading {
            return conditions.map(|conditions| format!("| {conditions} ")).unwrap_or_default() + &row;
        }
        let conditions = conditions.map(|conditions| format!(" ({conditions})")).unwrap_or_default();
        self.references.entry(first_heading).or_default().push(format!("`{reason}`{conditions}"));
        String::new()
    }

    /// The paragraph that ends a section.
    fn take_references(&mut self) -> String {
        let sentence = |(heading, reasons): (&str, Vec<String>)| {
            let anchor = heading.to_lowercase().replace('`', "").replace(' ', "-");
            format!("Explained under [{heading}](#{anchor}): {}.", reasons.join(", "))
        };
        let sentences: Vec<String> = std::mem::take(&mut self.references).into_iter().map(sentence).collect();
        if sentences.is_empty() { String::new() } else { format!("\n{}\n", wrapped(&sentences.join(" "))) }
    }
}

/// Breaks lines as the other pages do.
fn wrapped(text: &str) -> String {
    const WIDTH: usize = 140;
    let paragraph = |text: &str| {
        let mut lines = Vec::new();
        let mut line = String::new();
        for word in text.split(' ') {
            if !line.is_empty() && line.len() + 1 + word.len() > WIDTH {
                lines.push(std::mem::take(&mut line));
            }
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
        lines.push(line);
        lines.join("\n")
    };
    text.split("\n\n").map(paragraph).collect::<Vec<_>>().join("\n\n")
}

/// Tests set conditions through this check, so that the page lists a reason for the conditions that have it.
pub fn check(kind: &'static str, reason: &ReasonCode) {
    let ReasonCode::Known(reason) = reason else { return };
    let is_listed = |kind| KINDS.iter().any(|of| is_at(*reason, (of.place)(kind)));
    // `Ready` has the reason of the condition that is true, and other processes may report any of their codes.
    let implied = kind == condition::READY
        && [condition::RECONCILING, condition::STALLED, condition::DELETION_BLOCKED].into_iter().any(is_listed);
    let passed_on = is_at(*reason, Place::Refusal) || is_at(*reason, Place::Explain);
    assert!(is_listed(kind) || implied || passed_on, "{kind} has the reason {reason}: add it to the table of reasons");
}

fn is_at(reason: Reason, place: Place) -> bool {
    reason.meanings().iter().any(|meaning| meaning.places.contains(&place))
}

#[test]
fn the_page_of_conditions_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/conditions.md");
    let page = page();
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap();
    assert!(page == written, "{} differs; write it anew with REWRITE=1 and review the difference", path.display());
}

/// A place that the page does not have would be a meaning that nobody can read.
#[test]
fn every_meaning_is_on_the_page() {
    let of_kinds = KINDS.iter().flat_map(|kind| kind.conditions.iter().map(|(condition, _)| (kind.place)(condition)));
    let places: Vec<Place> = of_kinds.chain(OTHERS.map(|(.., place)| place)).collect();
    for reason in Reason::ALL {
        for place in reason.meanings().iter().flat_map(|meaning| meaning.places) {
            assert!(places.contains(place), "the page has no {place:?} for {reason}");
        }
    }
}
