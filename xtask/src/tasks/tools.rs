//! `cargo xtask tools`: provides the cargo subcommands that `verify` and `test` use and that are not part of Rust. Both
//! tasks do that if they are missing.
//!
//! A tool is taken from the host if its version is recent enough, or else from conda-forge if the host has a client for it.
//! Only then is it compiled. Tools are installed in a separate directory, next to the programs of the node image. So neither
//! the user's own tools nor the source tree change, and all copies of the repository share them.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};

use crate::cargo;
use crate::run::{self, Step};
use crate::workspace::Workspace;

pub struct Tool {
    /// The name of the program, of its crate, and of its package in conda-forge.
    package: &'static str,
    /// The name after `cargo`.
    subcommand: &'static str,
    version_min: [u32; 3],
    /// The version that is compiled.
    version: &'static str,
    /// Further arguments of `cargo install`.
    options: &'static [&'static str],
}

pub const NEXTEST: Tool = Tool {
    package: "cargo-nextest",
    subcommand: "nextest",
    version_min: [0, 9, 132],
    version: "0.9.151",
    // Without `self-update`, whose HTTP client doubles the build.
    options: &["--no-default-features", "--features", "default-no-update"],
};

pub const DENY: Tool =
    Tool { package: "cargo-deny", subcommand: "deny", version_min: [0, 19, 0], version: "0.20.2", options: &[] };

/// Lists the dependencies of a program for a release; only `cargo xtask dist` installs it.
pub const CYCLONEDX: Tool = Tool {
    package: "cargo-cyclonedx",
    subcommand: "cyclonedx",
    version_min: [0, 5, 10],
    version: "0.5.10",
    options: &[],
};

pub struct GoTool {
    /// Also the name of its package in conda-forge.
    program: &'static str,
    /// The argument of `go install`.
    package: &'static str,
}

/// Checks the workflows.
pub const ACTIONLINT: GoTool =
    GoTool { program: "actionlint", package: "github.com/rhysd/actionlint/cmd/actionlint@v1.7.12" };

/// Pushes the images of a release.
pub const CRANE: GoTool =
    GoTool { program: "crane", package: "github.com/google/go-containerregistry/cmd/crane@v0.21.6" };

/// Programs that install packages of conda-forge, the fastest first.
const CONDA_CLIENTS: [&str; 3] = ["micromamba", "mamba", "conda"];

/// Settings for a fast build. These tools only start other programs and compare strings, so they need no optimisation.
const PROFILE: [(&str, &str); 6] = [
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"),
    ("CARGO_PROFILE_RELEASE_LTO", "off"),
    ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16"),
    ("CARGO_PROFILE_RELEASE_DEBUG", "0"),
    ("CARGO_PROFILE_RELEASE_STRIP", "debuginfo"),
    ("CARGO_PROFILE_RELEASE_PANIC", "unwind"),
];

/// Installs the tools that are missing or too old.
pub fn run(workspace: &Workspace) -> Result<()> {
    [NEXTEST, DENY].iter().try_for_each(|tool| provide(workspace, tool))
}

/// Installs the tool if it is missing or too old.
pub fn provide(workspace: &Workspace, tool: &Tool) -> Result<()> {
    if is_installed(workspace, tool)
        || install_from_conda_forge(workspace, tool.package, tool.package)? && is_installed(workspace, tool)
    {
        return Ok(());
    }
    compile(workspace, tool.package, tool.version, tool.options)
}

/// Installs the tool if it is missing.
pub fn provide_go_tool(workspace: &Workspace, tool: &GoTool) -> Result<()> {
    let GoTool { program, package } = tool;
    if run::is_in(&run::path_with_tools(workspace), program) || install_from_conda_forge(workspace, program, program)? {
        return Ok(());
    }
    Step::program(workspace, &format!("compile {program}"), "go", &["install", package])
        .env("GOBIN", programs_directory(workspace)?)
        .run()
}

/// Installs a program of a package. Returns false if the host has no client for conda-forge, or the client fails.
pub fn install_from_conda_forge(workspace: &Workspace, package: &str, program: &str) -> Result<bool> {
    let Some(client) = CONDA_CLIENTS.into_iter().find(|client| run::is_installed(client)) else { return Ok(false) };
    let prefix = run::tools_directory(workspace).join("conda").join(package);
    let channel = ["--override-channels", "--channel", "conda-forge"];
    let arguments = [&["create", "--yes", "--quiet", "--prefix", utf8(&prefix)?], &channel[..], &[package]].concat();
    if let Err(error) =
        Step::program(workspace, &format!("install {package} from conda-forge"), client, &arguments).run()
    {
        eprintln!("== not installed from conda-forge: {error:#}");
        return Ok(false);
    }
    let link = programs_directory(workspace)?.join(program);
    if link.symlink_metadata().is_ok() {
        fs::remove_file(&link).with_context(|| link.display().to_string())?;
    }
    symlink(prefix.join("bin").join(program), &link).with_context(|| link.display().to_string())?;
    Ok(true)
}

/// Returns the directory of the installed programs, and creates it.
pub fn programs_directory(workspace: &Workspace) -> Result<PathBuf> {
    let directory = run::tools_directory(workspace).join("bin");
    fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
    Ok(directory)
}

fn is_installed(workspace: &Workspace, tool: &Tool) -> bool {
    let output = cargo::command()
        .args([tool.subcommand, "--version"])
        .env("PATH", run::path_with_tools(workspace))
        .current_dir(&workspace.root)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    output.is_ok_and(|output| prints_recent_version(tool, &String::from_utf8_lossy(&output.stdout)))
}

/// All tools print their name and their version as the first two words. cargo-cyclonedx appends its subcommand.
fn prints_recent_version(tool: &Tool, output: &str) -> bool {
    let mut words = output.split_whitespace();
    let name = words.next().unwrap_or_default();
    let is_named = name == tool.package || name == format!("{}-{}", tool.package, tool.subcommand);
    let version: Vec<u32> = words.next().unwrap_or_default().split('.').map_while(|part| part.parse().ok()).collect();
    is_named && version[..] >= tool.version_min[..]
}

/// Installs the programs of a crate. `options`: further arguments of `cargo install`.
pub fn compile(workspace: &Workspace, package: &str, version: &str, options: &[&str]) -> Result<()> {
    let root = run::tools_directory(workspace);
    let title = format!("compile {package} {version} (once, some minutes)");
    let mut arguments = vec!["install", "--locked", "--force", "--version", version];
    arguments.extend(options);
    arguments.extend(["--root", utf8(&root)?, package]);
    let build = workspace.target.join("tools");
    let mut step = Step::cargo(workspace, &title, &arguments).env("CARGO_TARGET_DIR", &build);
    for (variable, value) in PROFILE {
        step = step.env(variable, value);
    }
    step.run()
}

pub fn utf8(path: &Path) -> Result<&str> {
    path.to_str().ok_or_else(|| anyhow::anyhow!("{} is not UTF-8", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_version_of_the_same_tool_is_accepted() {
        assert!(prints_recent_version(&NEXTEST, "cargo-nextest 0.9.151 (abc 2026-01-01)\nrelease: 0.9.151\n"));
        assert!(prints_recent_version(&DENY, "cargo-deny 0.19.0\n"));
        assert!(prints_recent_version(&DENY, "cargo-deny 0.100.2\n"));
        assert!(prints_recent_version(&CYCLONEDX, "cargo-cyclonedx-cyclonedx 0.5.10\n"));
        assert!(!prints_recent_version(&NEXTEST, "cargo-nextest 0.9.99\n"));
        assert!(!prints_recent_version(&DENY, "cargo-deny 0.18.20\n"));
        assert!(!prints_recent_version(&DENY, "cargo-nextest 0.20.2\n"));
        assert!(!prints_recent_version(&DENY, ""));
    }
}
