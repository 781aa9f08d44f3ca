//! `cargo xtask update` and `cargo xtask keep`: test the compatibility with clusters of a released version, with the
//! program of that version. For the lane `upgrade` of the end-to-end tests, the last release is built from its commit.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::directory::create_empty_directory;
use crate::run::Step;
use crate::tasks::image::{self, Build};
use crate::workspace::Workspace;

/// The commit of the last release.
const LAST: &str = "c57f2c6010deff621cdfc146491f76076f707969";
const SHORT: usize = 10;

/// The last release, built here.
pub struct Release {
    pub image: String,
    /// Directory of its chart.
    pub chart: PathBuf,
}

/// Builds the last release from its commit, in a directory of its own that all copies of the repository share.
pub fn build(workspace: &Workspace, how: Build) -> Result<Release> {
    let name = &LAST[..SHORT];
    let directory = workspace.cache.join("released").join(name);
    let source = directory.join("source");
    if !source.exists() {
        // The directory gets its final name when it is complete.
        let incomplete = directory.join("incomplete");
        create_empty_directory(&incomplete)?;
        let archive = directory.join("source.tar");
        let output = format!("--output={}", archive.display());
        Step::program(workspace, "get the source of the release", "git", &["archive", &output, LAST])
            .run()
            .context("the commit of the release is missing in a shallow clone: run git fetch --unshallow")?;
        let words = [Path::new("--extract"), "--file".as_ref(), &archive, "--directory".as_ref(), &incomplete];
        Step::program(workspace, "extract it", "tar", &words).run()?;
        fs::remove_file(&archive).with_context(|| archive.display().to_string())?;
        fs::rename(&incomplete, &source).with_context(|| source.display().to_string())?;
    }
    let image = image::run_released(workspace, how, &source, &directory.join("target"), name)?;
    Ok(Release { image, chart: source.join("charts/holdfast") })
}

/// Replaces all processes of a cluster of `from` with processes of `to`, or of this workspace, while a volume is
/// written.
pub fn update(workspace: &Workspace, from: &Path, to: Option<PathBuf>) -> Result<()> {
    let to = match to {
        Some(to) => absolute(&to)?,
        None => {
            Step::cargo(workspace, "build holdfast", &["build", "--quiet", "--locked", "-p", "holdfast-ctl"]).run()?;
            workspace.target.join("debug/holdfast")
        }
    };
    let args: [OsString; 5] = ["update".into(), "--from".into(), absolute(from)?.into(), "--to".into(), to.into()];
    run(workspace, "update", &args)
}

/// Archives a cluster that `program` has written, for the test that later versions can open it.
pub fn keep(workspace: &Workspace, program: &Path, name: &str) -> Result<()> {
    let archive = |directory: &str| workspace.root.join(directory).join(format!("{name}.tar.gz")).into();
    let args: [OsString; 7] = [
        "keep".into(),
        "--program".into(),
        absolute(program)?.into(),
        "--archive".into(),
        archive("ctl/tests/stored"),
        "--services-archive".into(),
        archive("ctl/tests/stored/services"),
    ];
    run(workspace, "keep", &args)
}

fn run(workspace: &Workspace, title: &str, args: &[OsString]) -> Result<()> {
    Step::cargo(workspace, "build the test program", &["build", "--quiet", "--locked", "-p", "holdfast-e2e"]).run()?;
    Step::program(workspace, title, workspace.target.join("debug/holdfast-e2e"), args).run()
}

/// Steps run at the root of the workspace and not in the current directory, so paths must be absolute.
fn absolute(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| path.display().to_string())
}
