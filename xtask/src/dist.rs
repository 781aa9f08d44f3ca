//! `cargo xtask dist`: makes the files of a release in `target/dist`.
//!
//! For each architecture these are the image as an archive, an archive with static programs, and a Debian package of
//! them; once, the chart, the lists of dependencies and the checksums. No docker daemon and no container registry is
//! needed, only Debian's packages. The files have the time of the commit, so the same commit gives the same files as
//! long as Debian's packages and the tools are the same.

mod check;
mod dockerfile;
mod image;
mod krew;
mod packages;
mod programs;
pub mod publish;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::architecture::Architecture;
use crate::directory::create_empty_directory;
use crate::offline::path_with_programs;
use crate::run::{Step, git};
use crate::tasks::image::{Build, name};
use crate::workspace::Workspace;

/// The version of the workspace, which all its packages and the chart have.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";

#[derive(clap::Args)]
pub struct Arguments {
    /// Architecture of the programs; can be repeated (default: that of this host)
    #[arg(long = "arch", value_name = "ARCHITECTURE")]
    architectures: Vec<Architecture>,
    /// Also write the manifest for krew, which names the archives below this URL
    #[arg(long, value_name = "URL")]
    download_url: Option<String>,
    /// Use debug programs, to try the packages without a release build
    #[arg(long)]
    tested: bool,
    /// Install each file in an empty root directory and run it there; needs root
    #[arg(long)]
    check: bool,
}

/// What all files of a release have in common.
struct Release<'a> {
    workspace: &'a Workspace,
    how: Build,
    /// Time of the commit, in seconds since 1970.
    time: String,
    commit: String,
    /// The directory of the finished files.
    files: PathBuf,
    /// A directory for everything else; it is removed at the end.
    scratch: PathBuf,
}

pub fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let release = Release::new(workspace, if arguments.tested { Build::Tested } else { Build::Shipped })?;
    let architectures = match arguments.architectures.as_slice() {
        [] => vec![Architecture::of_host()?],
        chosen => chosen.to_vec(),
    };
    packages::chart(&release)?;
    packages::dependencies(&release)?;
    for &architecture in &architectures {
        let programs = programs::build(&release, architecture)?;
        packages::static_programs(&release, architecture, &programs.alone)?;
        image::make(&release, architecture, &programs.image)?;
    }
    if let Some(download_url) = &arguments.download_url {
        krew::manifest(&release, &architectures, download_url)?;
    }
    checksums(&release)?;
    if arguments.check {
        check::run(&release)?;
    }
    fs::remove_dir_all(&release.scratch).context("remove the scratch directory")?;
    println!("{}", release.files.display());
    Ok(())
}

/// Loads the image of the last `cargo xtask dist` into docker. Returns its name, and the path of the packed chart.
pub fn load(workspace: &Workspace) -> Result<(String, PathBuf)> {
    let files = directory_of_files(workspace);
    let archive = files.join(image::file_name(Architecture::of_host()?));
    ensure!(archive.exists(), "{} does not exist: run cargo xtask dist first", archive.display());
    let arguments = [OsStr::new("load"), "--input".as_ref(), archive.as_os_str()];
    Step::program(workspace, "load the image of the release", "docker", &arguments).stdout_to_stderr().run()?;
    Ok((image::tag(), files.join(packages::chart_name())))
}

fn directory_of_files(workspace: &Workspace) -> PathBuf {
    workspace.target.join("dist")
}

impl<'a> Release<'a> {
    fn new(workspace: &'a Workspace, how: Build) -> Result<Release<'a>> {
        ensure!(
            how == Build::Tested || !name(workspace)?.ends_with("-dirty"),
            "the source tree has uncommitted changes: commit them, because a release is identified by its commit"
        );
        let files = directory_of_files(workspace);
        let scratch = workspace.target.join("dist-scratch");
        create_empty_directory(&files)?;
        create_empty_directory(&scratch)?;
        Ok(Release {
            workspace,
            how,
            time: git(workspace, &["log", "-1", "--format=%ct"])?,
            commit: git(workspace, &["rev-parse", "HEAD"])?,
            files,
            scratch,
        })
    }

    /// A program that gives the files that it writes the time of the commit.
    fn step<A: AsRef<OsStr>>(&self, title: &str, program: &str, arguments: &[A]) -> Step {
        Step::program(self.workspace, title, program, arguments)
            .env("PATH", path_with_programs(self.workspace))
            .env("SOURCE_DATE_EPOCH", &self.time)
    }

    /// The path of a finished file.
    fn file(&self, name: &str) -> PathBuf {
        self.files.join(name)
    }

    /// SHA-256, in hexadecimal digits.
    fn digest(&self, file: &Path) -> Result<String> {
        let output = self.step("digest", "sha256sum", &[file]).output()?;
        Ok(output.split_whitespace().next().context("sha256sum prints no digest")?.to_owned())
    }

    /// Writes a tar archive of everything in a directory. The same contents give the same bytes.
    fn tar(&self, directory: &Path, archive: &Path) -> Result<()> {
        let time = format!("--mtime=@{}", self.time);
        let fixed = ["--create", "--format=gnu", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", &time];
        let mut arguments: Vec<&OsStr> = fixed.iter().map(OsStr::new).collect();
        if archive.extension().is_some_and(|extension| extension == "gz") {
            arguments.push("--use-compress-program=gzip --no-name".as_ref());
        }
        arguments.extend(["--file".as_ref(), archive.as_os_str(), "--directory".as_ref(), directory.as_os_str()]);
        let names = entries(directory)?;
        arguments.extend(names.iter().map(OsStr::new));
        self.step("pack", "tar", &arguments).run()
    }
}

/// The sorted names in a directory.
fn entries(directory: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name().into_string();
        names.push(name.map_err(|name| anyhow::anyhow!("{} is not UTF-8", name.display()))?);
    }
    names.sort();
    Ok(names)
}

/// Lists the checksums of all files, in the format of `sha256sum --check`.
fn checksums(release: &Release<'_>) -> Result<()> {
    let names = entries(&release.files)?;
    let directory = format!("--chdir={}", release.files.display());
    let mut arguments = vec![directory.as_str(), "sha256sum"];
    arguments.extend(names.iter().map(String::as_str));
    let sums = release.step("checksums", "env", &arguments).output()?;
    fs::write(release.file(CHECKSUMS), sums).context(CHECKSUMS)
}

fn verify_checksums(workspace: &Workspace, files: &Path) -> Result<()> {
    let step = Step::program(workspace, "check the checksums", "sha256sum", &["--check", "--strict", CHECKSUMS]);
    step.directory(files).stdout_to_stderr().run()
}

#[cfg(test)]
mod tests {
    use super::VERSION;

    #[test]
    fn the_chart_has_the_version_of_the_workspace() {
        let chart = include_str!("../../charts/holdfast/Chart.yaml");
        for key in ["version", "appVersion"] {
            assert!(chart.lines().any(|line| line == format!("{key}: {VERSION}")), "{key} in Chart.yaml");
        }
    }
}
