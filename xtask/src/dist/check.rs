//! Installs the files of a release as their users do, each in a root directory that contains nothing else, and runs them
//! there: `holdfast demo` writes to a volume with three replicas while a storage node is killed, and reads it back.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Release, entries, image, packages, verify_checksums};
use crate::architecture::Architecture;
use crate::run::not_root;
use crate::tasks::image::PROGRAMS;

/// Runs a command in another root directory, with the usual file systems. Arguments: the directory, the user, and the
/// command.
const ENTER: &str = r#"
root=$1 user=$2
shift 2
mkdir -p "$root/proc" "$root/dev" "$root/tmp"
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
mount -t tmpfs tmpfs "$root/tmp"
exec chroot --userspec="$user" "$root" "$@"
"#;
const ROOT: &str = "0:0";

pub fn run(release: &Release<'_>) -> Result<()> {
    if let Some(obstacle) = not_root() {
        anyhow::bail!("--check needs root: {obstacle}");
    }
    verify_checksums(release.workspace, &release.files)?;
    chart(release)?;
    let host = Architecture::of_host()?;
    if !release.file(&packages::archive_name(host)).exists() {
        eprintln!("== not run: programs of another architecture than that of this host");
        return Ok(());
    }
    archive(release, host)?;
    debian_package(release, host)?;
    container(release, host)
}

/// The packed chart gives the same objects as the source tree.
fn chart(release: &Release<'_>) -> Result<()> {
    let render = |chart: &str| release.step("render the chart", "helm", &["template", "holdfast", chart]).output();
    let packed = release.file(&packages::chart_name()).display().to_string();
    ensure!(render(&packed)? == render("charts/holdfast")?, "{packed} differs from charts/holdfast");
    Ok(())
}

fn archive(release: &Release<'_>, host: Architecture) -> Result<()> {
    let root = empty(release, "archive")?;
    unpack(release, &release.file(&packages::archive_name(host)), &root)?;
    let [directory] = entries(&root)?.try_into().map_err(|names| anyhow::anyhow!("not one directory: {names:?}"))?;
    enter(release, &root, ROOT, &[&format!("/{directory}/holdfast"), "demo"])
}

fn debian_package(release: &Release<'_>, host: Architecture) -> Result<()> {
    let name = packages::debian_name(host);
    let root = empty(release, "debian")?.display().to_string();
    let copy = format!("--customize-hook=copy-in '{}' /", release.file(&name).display());
    let install = format!(r#"--customize-hook=chroot "$1" dpkg --install /{name}"#);
    let arguments = ["--quiet", "--variant=minbase", &copy, &install, "stable", &root];
    release.step("install the Debian package", "mmdebstrap", &arguments).stdout_to_stderr().run()?;
    enter(release, Path::new(&root), ROOT, &["holdfast", "demo"])?;
    enter(release, Path::new(&root), ROOT, &["kubectl-holdfast", "migrate", "--help"])
}

/// Unpacks the layers as a container runtime does, and runs the programs as the user of the image.
fn container(release: &Release<'_>, host: Architecture) -> Result<()> {
    let (root, archive) = (empty(release, "image")?, empty(release, "image-archive")?);
    unpack(release, &release.file(&image::file_name(host)), &archive)?;
    let read = |name: &str| -> Result<Value> {
        let text = fs::read_to_string(archive.join(name)).with_context(|| name.to_owned())?;
        serde_json::from_str(&text).with_context(|| name.to_owned())
    };
    let (manifest, configuration) = (read("manifest.json")?, read("config.json")?);
    for layer in manifest[0]["Layers"].as_array().context("the image has no layers")? {
        unpack(release, &archive.join(layer.as_str().context("the name of a layer is no text")?), &root)?;
    }
    let user = configuration["config"]["User"].as_str().context("the image has no user")?;
    enter(release, &root, user, &["holdfast", "demo"])?;
    for (_, program) in PROGRAMS {
        enter(release, &root, user, &[program, "--help"])?;
    }
    ["mkfs.ext4", "mkfs.xfs", "smartctl", "rsync"]
        .into_iter()
        .try_for_each(|program| enter(release, &root, user, &[program, "-V"]))
}

fn empty(release: &Release<'_>, name: &str) -> Result<PathBuf> {
    let directory = release.scratch.join("check").join(name);
    fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
    Ok(directory)
}

fn unpack(release: &Release<'_>, archive: &Path, to: &Path) -> Result<()> {
    let arguments =
        ["--extract".as_ref(), "--file".as_ref(), archive.as_os_str(), "--directory".as_ref(), to.as_os_str()];
    release.step("unpack", "tar", &arguments).run()
}

fn enter(release: &Release<'_>, root: &Path, user: &str, command: &[&str]) -> Result<()> {
    let root = root.display().to_string();
    let arguments = [&["--mount", "sh", "-ec", ENTER, "sh", &root, user], command].concat();
    release.step(&command.join(" "), "unshare", &arguments).stdout_to_stderr().run()
}
