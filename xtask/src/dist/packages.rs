//! Packs what needs no container: the chart, the static programs as an archive and as a Debian package, and the lists of
//! dependencies.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Release, VERSION};
use crate::architecture::Architecture;
use crate::run::Step;
use crate::tasks::image::PROGRAMS;
use crate::tasks::tools;

/// The command line as a plugin: kubectl runs `kubectl-holdfast` for `kubectl holdfast`.
const PLUGIN: &str = "ctl/src/kubectl-holdfast";

pub fn archive_name(architecture: Architecture) -> String {
    format!("holdfast-{VERSION}-linux-{}.tar.gz", architecture.name())
}

pub fn debian_name(architecture: Architecture) -> String {
    format!("holdfast-{VERSION}-linux-{}.deb", architecture.name())
}

pub fn chart_name() -> String {
    format!("holdfast-{VERSION}.tgz")
}

pub fn chart(release: &Release<'_>) -> Result<()> {
    let to = release.files.display().to_string();
    release.step("package the chart", "helm", &["package", "charts/holdfast", "--destination", &to]).run()
}

/// Lists the dependencies of each program with versions and licenses, in the format CycloneDX.
pub fn dependencies(release: &Release<'_>) -> Result<()> {
    tools::provide(release.workspace, &tools::CYCLONEDX)?;
    // The tool writes its lists beside the manifests, so it gets its own copy of the source tree.
    let source = release.scratch.join("source");
    fs::create_dir_all(&source)?;
    let (archive, directory) = (source.with_extension("tar"), source.display().to_string());
    let archive = archive.display().to_string();
    release.step("export the source tree", "git", &["archive", "--output", &archive, "HEAD"]).run()?;
    release.step("unpack it", "tar", &["--extract", "--file", &archive, "--directory", &directory]).run()?;
    let manifest = format!("{directory}/Cargo.toml");
    // Both architectures have the same dependencies, except for one that only arm64 has.
    let target = Architecture::Arm64.target();
    let options = ["--format", "json", "--spec-version", "1.5", "--describe", "binaries", "--target", &target];
    let arguments = [&["cyclonedx", "--quiet", "--manifest-path", &manifest], &options[..]].concat();
    Step::cargo(release.workspace, "list the dependencies", &arguments)
        .env("SOURCE_DATE_EPOCH", &release.time)
        .run()?;
    for (package, program) in PROGRAMS {
        let member = &release.workspace.manifests[package];
        let member = member.strip_prefix(&release.workspace.root)?.parent().context("a manifest has a directory")?;
        let list = source.join(member).join(format!("{program}_bin.cdx.json"));
        let text = fs::read_to_string(&list).with_context(|| list.display().to_string())?;
        // Packages of the workspace are identified by their directories.
        let text = text.replace(&directory, "");
        fs::write(release.file(&format!("{program}-{VERSION}.cdx.json")), text)?;
    }
    Ok(())
}

/// Packs the static programs and the script of the plugin for kubectl as an archive and as a Debian package.
pub fn static_programs(release: &Release<'_>, architecture: Architecture, programs: &[PathBuf]) -> Result<()> {
    let root = &release.workspace.root;
    let license = root.join("LICENSE");
    let name = archive_name(architecture);
    let unpacked = release.scratch.join("archive").join(architecture.name());
    let directory = unpacked.join(name.trim_end_matches(".tar.gz"));
    let package = release.scratch.join("debian").join(architecture.name());
    let mut bytes = fs::metadata(&license)?.len();
    for program in programs.iter().chain([&root.join(PLUGIN)]) {
        let file_name = program.file_name().context("a program has a name")?;
        install(program, &directory.join(file_name), 0o755)?;
        install(program, &package.join("usr/bin").join(file_name), 0o755)?;
        bytes += fs::metadata(program)?.len();
    }
    install(&license, &directory.join("LICENSE"), 0o644)?;
    release.tar(&unpacked, &release.file(&name))?;

    install(&license, &package.join("usr/share/doc/holdfast/copyright"), 0o644)?;
    fs::create_dir_all(package.join("DEBIAN"))?;
    fs::write(package.join("DEBIAN/control"), control(architecture, bytes.div_ceil(1024)))?;
    let file = release.file(&debian_name(architecture));
    let arguments = ["--root-owner-group".as_ref(), "--build".as_ref(), package.as_os_str(), file.as_os_str()];
    release.step("build the Debian package", "dpkg-deb", &arguments).stdout_to_stderr().run()
}

/// The program is static, so it depends on nothing. What it recommends are the tools with which it creates and mounts
/// file systems.
fn control(architecture: Architecture, installed_kib: u64) -> String {
    let architecture = architecture.name();
    format!(
        "Package: holdfast
Version: {VERSION}
Architecture: {architecture}
Maintainer: Holdfast maintainers
Installed-Size: {installed_kib}
Section: admin
Priority: optional
Recommends: e2fsprogs, mount, util-linux
Suggests: xfsprogs
Description: replicated storage: storage node, agent and command line
 Storage nodes keep the replicas of a volume identical by consensus. An agent
 serves volumes as block devices and file systems. The package also has the
 plugin for kubectl, with which the command line runs in a Kubernetes cluster.
"
    )
}

/// Copies a file and creates the directories above it.
fn install(from: &Path, to: &Path, mode: u32) -> Result<()> {
    fs::create_dir_all(to.parent().context("the destination has no directory")?)?;
    fs::copy(from, to).with_context(|| from.display().to_string())?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).with_context(|| to.display().to_string())
}
