//! The scripts in `e2e/s3`: the checks of their Python, and the clients that are short enough for every change.

use anyhow::Result;

use crate::run::{self, Step};
use crate::tasks::tools::utf8;
use crate::tasks::{packages, python};
use crate::workspace::Workspace;

const PACKAGES: [(&str, &str); 5] =
    [("jq", "jq"), ("nft", "nftables"), ("pgrep", "procps"), ("rclone", "rclone"), ("restic", "restic")];

pub fn check(workspace: &Workspace) -> Result<()> {
    with_python(workspace, "Python", &format!("cd e2e/s3 && {}", python::CHECKS))
}

/// With the program that the tests have built.
pub fn run_short_ones(workspace: &Workspace) -> Result<()> {
    packages::install_these(workspace, &PACKAGES)?;
    let missing = PACKAGES.iter().find(|(program, _)| !run::is_installed(program));
    match run::not_root().or(missing.map(|(program, _)| format!("{program} is not installed"))) {
        Some(obstacle) => run::skip("the clients of S3", &obstacle),
        None => with_python(workspace, "clients of S3", "e2e/s3/clients.sh boto3 rclone restic"),
    }
}

fn with_python(workspace: &Workspace, title: &str, script: &str) -> Result<()> {
    let Some(programs) = python::provide(workspace, "s3", "e2e/s3/requirements.txt")? else {
        return run::skip(title, "Python is not installed");
    };
    let (script, built) = (format!(r#"PATH="$0:$1:$PATH" && {script}"#), workspace.target.join("debug"));
    Step::program(workspace, title, "sh", &["-c", &script, utf8(&programs)?, utf8(&built)?]).run()
}
