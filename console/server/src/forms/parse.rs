//! Turns what was typed into an action, or names the field that is wrong.

use std::ops::RangeInclusive;

use holdfast_types::units::format_size;
use holdfast_views::{DiskLife, Limits, Node, NodeState, Volume, quantity};

use super::{Form, Subject};
use crate::action::{Action, Change, Kind, Refusal, Target};
use crate::inventory::BackupState;

/// The limits of the API, checked here too so that a refusal names its field.
const SIZES: RangeInclusive<u64> = 1 << 20..=64 << 40;
const BLOCK_BYTES: u64 = 4096;
const REPLICAS: RangeInclusive<u32> = 1..=5;
const IOPS: RangeInclusive<u64> = 10..=1_000_000_000;
const BYTE_RATES: RangeInclusive<u64> = 64 << 10..=1_000_000_000_000;
const NAME_BYTES_MAX: usize = 63;
const LONG_NAME_BYTES_MAX: usize = 253;

impl Form<'_> {
    pub fn action(&self) -> Result<Action, Refusal> {
        match self.subject {
            Subject::Nothing if self.is_kubernetes => Ok(Action::Create {
                name: self.name("name")?,
                namespace: self.name("namespace")?,
                size_bytes: self.size()?,
                replicas: 0,
                class: self.name("class")?,
            }),
            Subject::Nothing => Ok(Action::Create {
                name: self.new_volume_name()?,
                size_bytes: self.size()?,
                replicas: self.replicas()?,
                namespace: String::new(),
                class: String::new(),
            }),
            Subject::Volume { volume, claim } => {
                let (name, size_bytes, replicas) = (volume.name.clone(), volume.size_bytes, volume.replicas_wanted);
                let target = Target { id: volume.id.clone(), name, size_bytes, replicas, claim: claim.clone() };
                Ok(Action::Volume(target, self.change(volume)?))
            }
            Subject::Backup(backup) if backup.state != BackupState::Complete => {
                Err(Refusal::new("only a complete backup can be restored"))
            }
            Subject::Backup(backup) => Ok(Action::Restore {
                backup: backup.clone(),
                name: self.new_volume_name()?,
                class: if self.is_kubernetes { self.name("class")? } else { String::new() },
            }),
            Subject::Node(node) => self.action_on(node),
        }
    }

    /// The name that has to be typed before the action is carried out.
    pub fn confirmation(&self, action: &Action) -> Option<String> {
        action.kind().is_irreversible().then(|| match action {
            Action::Volume(_, Change::DeleteSnapshot { name }) => self.snapshot_title(name).trim().to_owned(),
            Action::Volume(target, _) => target.claim.as_ref().map_or(&target.name, |claim| &claim.name).clone(),
            _ => self.subject_title(),
        })
    }

    pub(super) fn snapshot_title<'a>(&'a self, name: &'a str) -> &'a str {
        self.detail.map_or(name, |detail| detail.snapshot_title(name))
    }

    fn change(&self, volume: &Volume) -> Result<Change, Refusal> {
        Ok(match self.kind {
            Kind::Snapshot => Change::Snapshot { name: self.new_snapshot_name()? },
            Kind::Clone => Change::Clone {
                name: self.new_volume_name()?,
                snapshot: self.query.raw("snapshot").map(|_| self.snapshot()).transpose()?,
            },
            Kind::Grow => match self.size()? {
                size_bytes if size_bytes > volume.size_bytes => Change::Grow { size_bytes },
                _ => {
                    let message =
                        format!("it has {} already, and a volume cannot shrink", format_size(volume.size_bytes));
                    return Err(Refusal::of_field("size", message));
                }
            },
            Kind::Replicas => Change::Replicas { count: self.replicas()? },
            Kind::Limits => Change::Limits(Limits {
                read_iops: self.limit("read-iops", quantity::limit, IOPS)?,
                write_iops: self.limit("write-iops", quantity::limit, IOPS)?,
                read_bytes_per_second: self.limit("read-bytes", quantity::rate, BYTE_RATES)?,
                write_bytes_per_second: self.limit("write-bytes", quantity::rate, BYTE_RATES)?,
            }),
            Kind::Class => Change::Class { name: self.name("class")? },
            Kind::BackUp => {
                let is_chosen = |store: &String| !self.is_kubernetes || store == self.values.get("store");
                let store = self.stores().into_iter().find(is_chosen);
                Change::BackUp {
                    store: store.ok_or(Refusal::new("there is no such backup store; see the page Backups"))?,
                }
            }
            Kind::DeleteSnapshot => Change::DeleteSnapshot { name: self.snapshot()? },
            Kind::Delete => Change::Delete,
            Kind::Create | Kind::Restore | Kind::ReplaceDisk | Kind::Drain | Kind::CancelDrain => {
                unreachable!("their subject is no volume")
            }
        })
    }

    fn action_on(&self, node: &Node) -> Result<Action, Refusal> {
        let disks = |life| node.disks.iter().filter(|disk| disk.state == life).map(|disk| disk.disk.clone()).collect();
        let name = node.name.clone();
        match self.kind {
            Kind::Drain => Ok(Action::Drain { node: name, disks: disks(DiskLife::Active) }),
            Kind::CancelDrain => {
                let is_whole = node.state == NodeState::Removing;
                Ok(Action::CancelDrain { node: name, disks: disks(DiskLife::Removing), is_whole })
            }
            _ => match node.disks_in_use().find(|disk| disk.disk == self.query.get("disk")) {
                Some(disk) => Ok(Action::ReplaceDisk { node: name, disk: disk.disk.clone() }),
                None => Err(Refusal::new("the node does not use this disk any more")),
            },
        }
    }

    /// The name of a volume, or of an object of Kubernetes.
    fn name(&self, field: &'static str) -> Result<String, Refusal> {
        let (name, may_be_long) = (self.values.get(field), self.is_kubernetes && field != "namespace");
        let is_inner = |byte: u8| byte == b'-' || (may_be_long && byte == b'.');
        let is_letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let bytes_max = if may_be_long { LONG_NAME_BYTES_MAX } else { NAME_BYTES_MAX };
        let is_valid = name.len() <= bytes_max
            && name.bytes().all(|byte| is_letter(byte) || is_inner(byte))
            && [name.bytes().next(), name.bytes().last()].into_iter().all(|end| end.is_some_and(is_letter));
        let advice =
            format!("write 1 to {bytes_max} lower-case letters, digits and hyphens, with no hyphen at either end");
        is_valid.then(|| name.to_owned()).ok_or(Refusal::of_field(field, advice))
    }

    /// The API would return an existing volume as if it was new. Kubernetes refuses a claim that exists by itself.
    fn new_volume_name(&self) -> Result<String, Refusal> {
        let name = self.name("name")?;
        if !self.is_kubernetes && self.state.volume(&name).is_some() {
            return Err(Refusal::of_field("name", format!("a volume {name} exists already; choose another name")));
        }
        Ok(name)
    }

    fn new_snapshot_name(&self) -> Result<String, Refusal> {
        if self.is_kubernetes {
            return self.name("name");
        }
        let name = self.values.get("name");
        if name.is_empty() || name.len() > LONG_NAME_BYTES_MAX || name.contains(char::is_control) {
            return Err(Refusal::of_field("name", "write 1 to 253 bytes without control characters"));
        }
        if self.snapshots()?.iter().any(|snapshot| snapshot.name == name) {
            return Err(Refusal::of_field(
                "name",
                "the volume has a snapshot with this name already; choose another name",
            ));
        }
        Ok(name.to_owned())
    }

    fn snapshots(&self) -> Result<&[holdfast_views::Snapshot], Refusal> {
        match &self.detail.expect("a volume has details").read {
            Ok((snapshots, _)) => Ok(snapshots),
            Err(why) => Err(Refusal::new(format!("the snapshots of the volume are not known: {why}"))),
        }
    }

    /// The name of the snapshot whose identifier the address has.
    fn snapshot(&self) -> Result<String, Refusal> {
        let snapshot = self.snapshots()?.iter().find(|snapshot| snapshot.id == self.query.get("snapshot"));
        snapshot
            .map(|snapshot| snapshot.name.clone())
            .ok_or(Refusal::new("the volume does not have this snapshot any more"))
    }

    fn size(&self) -> Result<u64, Refusal> {
        let bytes = quantity::size(self.values.get("size")).map_err(|error| Refusal::of_field("size", error))?;
        let advice = "write a size from 1MiB to 64TiB with its unit, such as 10GiB";
        SIZES.contains(&bytes).then(|| bytes.next_multiple_of(BLOCK_BYTES)).ok_or(Refusal::of_field("size", advice))
    }

    fn replicas(&self) -> Result<u32, Refusal> {
        let count = self.values.get("replicas").parse().ok().filter(|count| REPLICAS.contains(count));
        count.ok_or(Refusal::of_field("replicas", "write a number from 1 to 5"))
    }

    fn limit(
        &self,
        field: &'static str,
        parse: fn(&str) -> Result<u64, String>,
        range: RangeInclusive<u64>,
    ) -> Result<u64, Refusal> {
        let text = self.values.get(field);
        let limit = if text.is_empty() { 0 } else { parse(text).map_err(|error| Refusal::of_field(field, error))? };
        let advice = format!("write a limit from {} to {}, or nothing", range.start(), range.end());
        (limit == 0 || range.contains(&limit)).then_some(limit).ok_or(Refusal::of_field(field, advice))
    }
}
