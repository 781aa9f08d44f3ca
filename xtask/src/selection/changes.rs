//! Asks git what has changed.

use anyhow::Result;

use crate::run::git;
use crate::workspace::Workspace;

const DAY_SECONDS: u64 = 24 * 60 * 60;

/// The files that differ from those of the commit, with untracked ones. A moved file has both its paths.
pub fn since(workspace: &Workspace, commit: &str) -> Result<Vec<String>> {
    let changed = git(workspace, &["diff", "--name-only", "--no-renames", "-z", commit, "--"])?;
    let untracked = git(workspace, &["ls-files", "--others", "--exclude-standard", "-z"])?;
    Ok((changed + &untracked).split_terminator('\0').map(str::to_owned).collect())
}

/// Like [`since`], for a commit at which something has passed. If there is none, or this clone does not have it, the
/// changes are those of the day before the last commit. In a clone without that history, all files count.
pub fn since_pass(workspace: &Workspace, commit: Option<&str>) -> Result<Vec<String>> {
    if let Some(commit) = commit
        && git(workspace, &["cat-file", "-e", commit]).is_ok()
    {
        return since(workspace, commit);
    }
    let committed_at: u64 = git(workspace, &["log", "-1", "--format=%ct"])?.parse()?;
    let before = format!("--min-age={}", committed_at.saturating_sub(DAY_SECONDS));
    let base = git(workspace, &["rev-list", "-1", &before, "HEAD"])?;
    if base.is_empty() {
        return Ok(git(workspace, &["ls-files"])?.lines().map(str::to_owned).collect());
    }
    since(workspace, &base)
}
