//! `cargo xtask e2e --lane kernels`: runs the tests of devices on packaged kernels of Debian, each in an emulator that has
//! the tools of this host.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::architecture::Architecture;
use crate::tasks::build::{self, Artifact};
use crate::tasks::guest::Guest;
use crate::workspace::Workspace;

/// Releases of Debian, each with the version of its kernel: 6.1 forgets the requests of a dead agent, 6.12 sends them
/// again.
const RELEASES: [(&str, &str); 2] = [("bookworm", "6.1"), ("trixie", "6.12")];
/// Tests of devices that need no server, and the differential test of shares. An emulated processor is too slow for the rest.
const TESTS: [&str; 4] = ["differential", "outlives", "was_taken_over", "without_any_storage_node"];

pub fn run(workspace: &Workspace) -> Result<()> {
    build::programs_and_tests(workspace)?;
    let commands = device_tests(workspace, &build::artifacts(workspace, build::PROGRAMS_AND_TESTS)?)?;
    for (release, version) in RELEASES {
        let guest = Guest::new(workspace, release, Architecture::of_host()?)?;
        ensure!(guest.version.starts_with(version), "{release} has Linux {}, not {version}", guest.version);
        guest.run(Path::new("/"), &commands)?;
        fs::remove_file(guest.disk()).context("remove the disk of the guest")?;
    }
    Ok(())
}

/// The commands that run the tests of this build.
pub fn device_tests(workspace: &Workspace, artifacts: &[Artifact]) -> Result<String> {
    let tests = artifacts.iter().find(|artifact| artifact.name == "device");
    Ok(format!(
        "cd '{}'\n'{}' --test-threads 1 --nocapture {}\n",
        workspace.root.join("ctl").display(),
        tests.context("cargo names no program with the tests of devices")?.last_file.display(),
        TESTS.join(" ")
    ))
}
