//! `cargo xtask image`: builds the release programs and their image.
//!
//! Cargo runs outside of docker, where it can reach its registry and reuse earlier builds. The default target of the
//! Dockerfile builds inside docker, for users who have only docker.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::directory::create_empty_directory;
use crate::run::{Step, git};
use crate::tasks::build;
use crate::workspace::Workspace;

/// How the programs of an image are built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Build {
    /// With the release profile for images.
    Shipped,
    /// With the profile `release`: each crate is optimised by itself, so a change compiles only what depends on it.
    Optimised,
    /// With the profile of `cargo xtask test`, so that nothing is compiled only for the image.
    Tested,
}

impl Build {
    /// The subdirectory of cargo's target directory.
    pub fn subdirectory(self) -> &'static str {
        match self {
            Build::Shipped => "image",
            Build::Optimised => "release",
            Build::Tested => "debug",
        }
    }
}

const COMMAND_LINE: (&str, &str) = ("holdfast-ctl", "holdfast");
const PLUGIN: (&str, &str) = ("holdfast-plugin", "holdfast-plugin");

/// Those that users also run on their own hosts.
pub const HOST_PROGRAMS: [(&str, &str); 2] = [COMMAND_LINE, PLUGIN];
/// Packages, each with the name of its program.
pub const PROGRAMS: [(&str, &str); 5] = [
    COMMAND_LINE,
    PLUGIN,
    ("holdfast-operator", "holdfast-operator"),
    ("holdfast-csi-driver", "holdfast-csi"),
    ("holdfast-console-kubernetes", "holdfast-console"),
];
/// The program of the end-to-end tests, which runs on the host and in pods.
pub const TESTS: &str = "holdfast-e2e";

/// Builds the image and returns its name.
pub fn run(workspace: &Workspace, is_shipped: bool) -> Result<String> {
    let how = if is_shipped { Build::Shipped } else { Build::Optimised };
    // Not only after the programs, which may take a quarter of an hour.
    let daemon = Step::program(workspace, "docker version", "docker", &["version"]).output();
    daemon.context("no docker daemon answers: start one, or let `cargo xtask cluster up` do that")?;
    build(workspace, how, &PROGRAMS)?;
    docker(workspace, how, &workspace.target, &PROGRAMS, "Dockerfile", &name(workspace)?)
}

/// Builds the image, and a second one that adds the test program. Returns both names.
pub fn run_with_tests(workspace: &Workspace, how: Build) -> Result<[String; 2]> {
    let tests = [(TESTS, TESTS)];
    build(workspace, how, &[&PROGRAMS[..], &tests].concat())?;
    let name = name(workspace)?;
    let image = docker(workspace, how, &workspace.target, &PROGRAMS, "Dockerfile", &name)?;
    // The base image always has the same name, so that the Dockerfile of the tests needs no argument.
    let base = ["tag", &image, "holdfast:under-test"];
    Step::program(workspace, "name the image under test", "docker", &base).run()?;
    let tests_name = name.replacen("holdfast:", "holdfast-e2e:", 1);
    let tests = docker(workspace, how, &workspace.target, &tests, "e2e/Dockerfile", &tests_name)?;
    Ok([image, tests])
}

/// Builds the image of `e2e/<name>/Dockerfile`, which uses no files of this workspace. Returns its name.
pub fn run_foreign(workspace: &Workspace, name: &str) -> Result<String> {
    let tag = format!("holdfast-e2e-{name}:1");
    docker(workspace, Build::Shipped, &workspace.target, &[], &format!("e2e/{name}/Dockerfile"), &tag)
}

/// Builds the image of another version, with its source in `source` and cargo's target directory `target`. Returns its
/// name.
pub fn run_released(workspace: &Workspace, how: Build, source: &Path, target: &Path, name: &str) -> Result<String> {
    // Packages may have had other names then; the programs are in the image, so their names are known.
    let manifest = source.join("Cargo.toml").display().to_string();
    let mut arguments = vec!["build", "--quiet", "--locked", "--workspace", "--manifest-path", &manifest];
    // The last release had no program for the plugin.
    let programs: Vec<_> = PROGRAMS.into_iter().filter(|program| *program != PLUGIN).collect();
    arguments.extend(programs.iter().flat_map(|(_, program)| ["--bin", program]));
    if how == Build::Shipped {
        arguments.extend(["--profile", "image"]);
    }
    Step::cargo(workspace, "build the programs of the release", &arguments).env("CARGO_TARGET_DIR", target).run()?;
    let dockerfile = source.join("Dockerfile").display().to_string();
    docker(workspace, how, target, &programs, &dockerfile, &format!("holdfast:{name}"))
}

/// Returns `holdfast:<commit>`, with `-dirty` appended if the tree has uncommitted changes.
pub fn name(workspace: &Workspace) -> Result<String> {
    let commit = git(workspace, &["rev-parse", "--short=10", "HEAD"])?;
    let dirty = if git(workspace, &["status", "--porcelain"])?.is_empty() { "" } else { "-dirty" };
    Ok(format!("holdfast:{commit}{dirty}"))
}

/// The path of a program that `build` has built.
pub fn program(workspace: &Workspace, how: Build, name: &str) -> PathBuf {
    workspace.target.join(how.subdirectory()).join(name)
}

fn build(workspace: &Workspace, how: Build, programs: &[(&str, &str)]) -> Result<()> {
    if let Build::Tested = how {
        // The same packages and targets enable the same features, so that what the tests have built is reused.
        return build::programs_and_tests(workspace);
    }
    // Not quiet: cargo names the crates that are waited for.
    let mut arguments = vec!["build", "--locked", "--profile", how.subdirectory()];
    arguments.extend(programs.iter().flat_map(|(package, _)| ["-p", package]));
    Step::cargo(workspace, &format!("build the programs in target/{}", how.subdirectory()), &arguments).run()
}

/// Builds the target `prebuilt` of a Dockerfile, from a directory that contains only the programs. `target`: cargo's
/// target directory with the programs.
fn docker(
    workspace: &Workspace,
    how: Build,
    target: &Path,
    programs: &[(&str, &str)],
    dockerfile: &str,
    tag: &str,
) -> Result<String> {
    let built = target.join(how.subdirectory());
    let context = built.join("context");
    create_empty_directory(&context)?;
    for (_, name) in programs {
        let (from, to) = (built.join(name), context.join(name));
        match how {
            // Use a hard link, because programs are large and the directory is needed only for this build.
            Build::Shipped => fs::hard_link(&from, to).with_context(|| from.display().to_string())?,
            Build::Optimised | Build::Tested => {
                let args = [OsStr::new("--strip-debug"), "-o".as_ref(), to.as_os_str(), from.as_os_str()];
                Step::program(workspace, &format!("strip {name}"), "strip", &args).run()?;
            }
        }
    }
    let file = built.join("context.Dockerfile");
    fs::write(&file, prebuilt(&fs::read_to_string(workspace.root.join(dockerfile))?, programs))?;
    let args = ["build", "--quiet", "--target", "prebuilt", "--tag", tag, "--file"];
    let arguments: Vec<_> = args.iter().map(Path::new).chain([file.as_path(), context.as_path()]).collect();
    Step::program(workspace, &format!("image {tag}"), "docker", &arguments).stdout_to_stderr().run()?;
    Ok(tag.to_owned())
}

/// Adds the stage `prebuilt` after the first one, unless the file has it. The file of the product cannot: a builder without
/// BuildKit builds all stages, and a clone has no programs.
fn prebuilt(dockerfile: &str, programs: &[(&str, &str)]) -> String {
    if dockerfile.contains(" AS prebuilt") {
        return dockerfile.to_owned();
    }
    let end = dockerfile.match_indices("\nFROM ").nth(1).map_or(dockerfile.len(), |(at, _)| at);
    let names: Vec<&str> = programs.iter().map(|(_, name)| *name).collect();
    format!("{}\nFROM base AS prebuilt\nCOPY {} /usr/bin/\n", &dockerfile[..end], names.join(" "))
}

#[cfg(test)]
mod dockerfile_tests {
    #[test]
    fn every_stage_copies_only_what_a_clone_or_an_earlier_stage_has() {
        let dockerfile = include_str!("../../../Dockerfile");
        let mut copies = dockerfile.lines().filter(|line| line.starts_with("COPY "));
        assert!(copies.all(|line| line == "COPY . ." || line.starts_with("COPY --from=build ")));
        let prebuilt = super::prebuilt(dockerfile, &[("", "holdfast")]);
        assert!(prebuilt.ends_with("COPY holdfast /usr/bin/\n") && !prebuilt.contains("cargo build"), "{prebuilt}");
    }
}
