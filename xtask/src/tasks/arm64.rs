//! `cargo xtask e2e --lane arm64`: cross-builds all programs, and runs the demo and the tests of devices in an emulator.
//! A disk goes from this host to the guest and back, and each side reads what the other has written.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::architecture::Architecture::Arm64;
use crate::directory::create_empty_directory;
use crate::run::Step;
use crate::tasks::guest::Guest;
use crate::tasks::tools::utf8;
use crate::tasks::{build, kernels, packages};
use crate::workspace::Workspace;

/// That of the image.
const RELEASE: &str = "trixie";
/// What the guest needs besides Debian's essential packages.
const GUEST_PACKAGES: &str = "e2fsprogs,iproute2,jq,libgcc-s1,mount,procps,xfsprogs";
const CONTINUE_DISK: &str = "e2e/continue-disk.sh";

pub fn run(workspace: &Workspace) -> Result<()> {
    let compiler = Arm64.tool("gcc");
    let tools = [(&*compiler, "crossbuild-essential-arm64"), ("jq", "jq"), ("mmdebstrap", "mmdebstrap")];
    packages::install_these(workspace, &tools)?;
    build::programs_and_tests(workspace)?;
    let device_tests = cross_build(workspace)?;
    let guest = Guest::new(workspace, RELEASE, Arm64)?;
    let root = install_root(workspace, guest.directory())?;
    let outward = guest.directory().join("outward.tar");
    let homeward = guest.directory().join("homeward.tar");
    continue_disk(workspace, None, &outward)?;
    let commands = format!(
        "PATH='{programs}':$PATH
holdfast demo --data 16
'{script}' /tmp/homeward.tar '{outward}'
{device_tests}",
        programs = workspace.target.join(Arm64.target()).join("debug").display(),
        script = workspace.root.join(CONTINUE_DISK).display(),
        outward = outward.display(),
    );
    guest.run(&root, &commands)?;
    let dump = ["-R", &format!("dump /homeward.tar {}", homeward.display()), utf8(&guest.disk())?].map(str::to_owned);
    Step::program(workspace, "take the disk from the guest", "debugfs", &dump).run()?;
    continue_disk(workspace, Some(&homeward), &outward)?;
    [outward, homeward, guest.disk()].iter().try_for_each(fs::remove_file).context("remove the disks")
}

/// Returns the commands that run the tests of devices.
fn cross_build(workspace: &Workspace) -> Result<String> {
    let target = Arm64.target();
    let arguments = [
        "build",
        "--locked",
        "--workspace",
        "--bins",
        "--test=device",
        "--message-format=json-render-diagnostics",
        "--target",
        &target,
    ];
    let mut step = Step::cargo(workspace, "build for arm64", &arguments);
    for (variable, value) in Arm64.cross_variables() {
        step = step.env(&variable, value);
    }
    let messages = step.output().with_context(|| format!("this needs: rustup target add {target}"))?;
    kernels::device_tests(workspace, &build::artifacts_in(&messages))
}

/// The packages are only unpacked, so no program of theirs has to run on this host.
fn install_root(workspace: &Workspace, directory: &Path) -> Result<PathBuf> {
    let root = directory.join("root");
    create_empty_directory(&root)?;
    let include = format!("--include={GUEST_PACKAGES}");
    let options = ["--quiet", "--variant=extract", "--architectures=arm64", "--include=?essential", &include];
    let arguments = [&options[..], &[RELEASE, utf8(&root)?]].concat();
    Step::program(workspace, "unpack Debian for arm64", "mmdebstrap", &arguments).run()?;
    Ok(root)
}

fn continue_disk(workspace: &Workspace, from: Option<&Path>, to: &Path) -> Result<()> {
    let path = format!("{}:{}", workspace.target.join("debug").display(), std::env::var("PATH")?);
    let arguments: Vec<&Path> = [to].into_iter().chain(from).collect();
    let script = workspace.root.join(CONTINUE_DISK);
    Step::program(workspace, "use the disk on this host", script, &arguments).env("PATH", path).run()
}
