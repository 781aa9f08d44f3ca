//! [`Inventory`]: the devices of the node as it reports them, from a scan and the disks that it has opened. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

use holdfast_reasons::Reason;
use holdfast_wire_api::v1;

use super::convert;
use crate::control::{DiskState, DiskView};
use crate::devices::smart::Smart;
use crate::devices::{Scanned, Verdict};
use crate::disks;

pub(super) const ERASE: &str = "if its data is not needed, erase its first and its last MiB to let Holdfast use it";
const RESTART: &str = "wait until the operator restarts the storage node; without Kubernetes, restart it yourself";

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Inventory {
    pub devices: Vec<v1::HostDevice>,
    /// Worn disks, and changes that need a restart.
    pub reasons: Vec<v1::Reason>,
}

impl Inventory {
    pub fn new(node: &str, opened: &BTreeMap<PathBuf, Vec<DiskView>>, scanned: Vec<(Scanned, Smart)>) -> Inventory {
        let reason = |code, what: String, action| {
            convert::reason(code, format!("on {node}, {what}"), action, format!("node/{node}"))
        };
        let mut inventory = Inventory::default();
        for (device, smart) in scanned {
            let (views, path) = (opened.get(&device.path).map_or(&[][..], Vec::as_slice), device.path.display());
            let changed = change(views.first(), &device).map(|what| reason(Reason::DisksChanged, what, RESTART));
            let worn = smart.warning().filter(|_| !views.is_empty()).map(|why| {
                let action = "add another disk, then move the replicas away with: holdfast disk remove DISK";
                reason(Reason::DiskWorn, format!("{path} is worn: {why}"), action)
            });
            inventory.reasons.extend(changed.iter().chain(&worn).cloned());
            // Once for each of its disks, or once without a disk.
            for view in (0..views.len().max(1)).map(|part| views.get(part)) {
                let unused = unused(view, &device).map(|(code, what, action)| reason(code, what, action));
                inventory.devices.push(v1::HostDevice {
                    path: path.to_string(),
                    disk_id: view.and_then(disks::identify).map(|disk| disk.to_string()).unwrap_or_default(),
                    size_bytes: device.bytes,
                    model: device.model.clone(),
                    serial: smart.serial.clone(),
                    wear_percent: smart.wear_percent,
                    reason: changed.clone().or(worn.clone()).or(unused),
                });
            }
        }
        inventory
    }

    pub fn needs_restart(&self) -> bool {
        self.reasons.iter().any(|reason| reason.code == Reason::DisksChanged.code())
    }
}

/// What a restart would change about the device. It is `None` after that restart, also if the device then fails to open:
/// otherwise the node would be restarted again and again.
fn change(view: Option<&DiskView>, device: &Scanned) -> Option<String> {
    let path = device.path.display();
    let Some(view) = view else { return device.verdict.is_used().then(|| format!("{path} was added")) };
    match (&view.state, &device.verdict) {
        (_, Verdict::Released(_)) => Some(format!("{path} is not needed any more")),
        (DiskState::Failed(_), Verdict::Empty) => Some(format!("{path} was replaced")),
        (DiskState::Formatted(_), _) if device.bytes > view.bytes => Some(format!("{path} has grown")),
        _ => None,
    }
}

/// Why the device is not used, and what helps.
fn unused(view: Option<&DiskView>, device: &Scanned) -> Option<(Reason, String, &'static str)> {
    let repair = "remove the cause, or use another device";
    if let Some(DiskState::Unopened(why)) = view.map(|view| &view.state) {
        return Some((Reason::DeviceUnusable, why.clone(), "remove the cause, then restart the storage node"));
    }
    let (code, action) = match device.verdict {
        Verdict::Named | Verdict::Own(_) | Verdict::Empty => return None,
        Verdict::Released(_) => {
            (Reason::DiskRetired, "take it out, or erase its first and its last MiB to use it again")
        }
        Verdict::NotSelected => (Reason::NotSelected, ""),
        Verdict::Foreign(_) => (Reason::ForeignDisk, ERASE),
        Verdict::Unusable(_) => (Reason::DeviceUnusable, repair),
    };
    Some((code, device.to_string(), action))
}

#[cfg(test)]
mod tests {
    use holdfast_storage_node_store::superblock::Part;
    use holdfast_types::id::DiskId;

    use super::*;
    use crate::control::Place;
    use crate::records::FailedDisk;

    #[test]
    fn a_restart_is_requested_only_if_it_changes_something() {
        let disk = DiskId::from_bytes([1; 16]).unwrap();
        let failed = || Some(DiskState::Failed(FailedDisk { disk, reason: String::new() }));
        let cases = [
            (None, Verdict::Empty, true),
            (None, Verdict::Own(disk), true),
            (None, Verdict::Released(disk), false),
            (None, Verdict::Foreign(String::new()), false),
            (Some(DiskState::Empty), Verdict::Empty, false),
            (Some(DiskState::Unopened(String::new())), Verdict::Empty, false),
            (failed(), Verdict::Own(disk), false),
            (failed(), Verdict::Empty, true),
            (failed(), Verdict::Released(disk), true),
        ];
        for (state, verdict, restarts) in cases {
            let place = Place { device: 0, part: Part::WHOLE };
            let view =
                |state| DiskView { place, bytes: 0, state, number: 0, former: None, flushes: Default::default() };
            let opened = state.map(|state| ("/dev/a".into(), vec![view(state)])).into_iter().collect();
            let device = Scanned { path: "/dev/a".into(), bytes: 1, model: String::new(), is_local: true, verdict };
            let inventory = Inventory::new("n", &opened, vec![(device.clone(), Smart::default())]);
            assert_eq!(inventory.needs_restart(), restarts, "{opened:?} {device:?}");
        }
    }
}
