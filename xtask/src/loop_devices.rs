//! The loop devices that the nodes of a kind cluster use. They belong to the kernel of the host, so they remain when the
//! nodes are deleted while a lane runs.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::run::{Step, is_installed};
use crate::workspace::Workspace;

/// Prints the sources of a node's mounts, and the loop devices on its own files.
const USED_BY_NODE: &str = r#"findmnt --raw --noheadings --output SOURCE
losetup --list --noheadings --output BACK-FILE | while read -r file; do
    losetup --list --noheadings --output NAME --associated "$file"
done"#;
/// Part of the path of every volume's file, and of the files that lanes use as disks.
const OWN_FILES: &str = "/holdfast-";

/// The file of each device, by the path of the device.
pub struct LoopDevices(BTreeMap<String, String>);

impl LoopDevices {
    /// A node that does not run shows none.
    pub fn of_nodes<'a>(workspace: &Workspace, nodes: impl Iterator<Item = &'a str>) -> Result<LoopDevices> {
        let mut sources = String::new();
        for node in nodes {
            let step =
                Step::program(workspace, "list loop devices", "docker", &["exec", node, "sh", "-c", USED_BY_NODE]);
            sources += &step.output_or_errors()?.unwrap_or_default();
        }
        Ok(LoopDevices(used(of_host(workspace)?, &sources)))
    }

    /// Leaves out a device that has got another file meanwhile.
    pub fn detach(self, workspace: &Workspace) -> Result<()> {
        let now = of_host(workspace)?;
        let unchanged = self.0.iter().filter(|(device, file)| now.get(*device) == Some(file));
        let devices: Vec<&str> = unchanged.map(|(device, _)| device.as_str()).collect();
        if devices.is_empty() {
            return Ok(());
        }
        let arguments = [&["--detach"], &devices[..]].concat();
        Step::program(workspace, "detach the loop devices of the nodes", "losetup", &arguments).run()
    }
}

fn of_host(workspace: &Workspace) -> Result<BTreeMap<String, String>> {
    if !is_installed("losetup") {
        return Ok(BTreeMap::new());
    }
    let arguments = ["--list", "--noheadings", "--output", "NAME,BACK-FILE"];
    Ok(parse(&Step::program(workspace, "list loop devices", "losetup", &arguments).output()?))
}

/// Keeps only the names of the files, because their paths change when the mounts of a node are gone.
fn parse(list: &str) -> BTreeMap<String, String> {
    let devices = list.lines().filter_map(|line| line.split_once(' ')).filter(|(_, path)| path.contains(OWN_FILES));
    let name = |path: &str| path.trim_end().trim_suffix(" (deleted)").rsplit('/').next().map_or_default(str::to_owned);
    devices.map(|(device, path)| (device.to_owned(), name(path))).collect()
}

/// A file system has the source `/dev/loop7`, and a mounted device file has one like `tmpfs[/loop7]`.
fn used(mut devices: BTreeMap<String, String>, sources: &str) -> BTreeMap<String, String> {
    let words: Vec<&str> = sources.split(|character: char| !character.is_ascii_alphanumeric()).collect();
    devices.retain(|device, _| words.contains(&device.trim_prefix("/dev/")));
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_devices_of_holdfast_that_the_nodes_use_are_chosen() {
        let list = "\
/dev/loop0  /var/lib/images/docker.img
/dev/loop1  /holdfast-of-another-cluster-1
/dev/loop10 /holdfast-mounted-2
/dev/loop11 /holdfast-raw-1
/dev/loop12 /var/lib/holdfast-e2e-disks/second (deleted)
";
        let sources = "overlay\n/dev/loop0[/volumes/var]\n/dev/loop10\ntmpfs[/loop11]\n/dev/loop12\n";
        let chosen = used(parse(list), sources);
        let chosen: Vec<_> = chosen.iter().map(|(device, file)| (device.as_str(), file.as_str())).collect();
        assert_eq!(
            chosen,
            [("/dev/loop10", "holdfast-mounted-2"), ("/dev/loop11", "holdfast-raw-1"), ("/dev/loop12", "second")]
        );
    }
}
