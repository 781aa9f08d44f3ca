//! Builds the programs of a release for one architecture.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::Release;
use crate::architecture::Architecture;
use crate::run::{Step, is_installed};
use crate::tasks::image::{Build, HOST_PROGRAMS, PROGRAMS};

/// What the packages contain.
pub struct Programs {
    /// The programs of the image.
    pub image: Vec<PathBuf>,
    /// The static programs for the hosts of users.
    pub alone: Vec<PathBuf>,
}

pub fn build(release: &Release<'_>, architecture: Architecture) -> Result<Programs> {
    let mut arguments = vec!["build"];
    arguments.extend(PROGRAMS.iter().flat_map(|(package, _)| ["-p", package]));
    let directory = compile(release, architecture, &arguments, &[])?;
    let image = PROGRAMS.iter().map(|(_, name)| strip(release, architecture, "image", &directory.join(name)));
    let image = image.collect::<Result<_>>()?;
    // With glibc as part of the program: it runs on every Linux, with the C library of all tests and measurements.
    let mut alone = Vec::new();
    let flags = static_flags(release, architecture)?;
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    for (package, name) in HOST_PROGRAMS {
        compile(release, architecture, &["rustc", "-p", package, "--bin", name], &[&["--"], &flags[..]].concat())?;
        alone.push(strip(release, architecture, "static", &directory.join(name))?);
    }
    Ok(Programs { image, alone })
}

/// The flags of rustc that link glibc into a program.
fn static_flags(release: &Release<'_>, architecture: Architecture) -> Result<Vec<String>> {
    let mut flags = vec!["-Ctarget-feature=+crt-static".to_owned()];
    if architecture == Architecture::Arm64 {
        // There glibc reaches only the first 32 KiB of the global offset table, and `holdfast` has a longer one. The lld of
        // the toolchain orders the table by the inputs, and `-lc` puts glibc before the crates.
        let libraries = release.step("find lld", "rustc", &["--print", "target-libdir"]).output()?;
        let linkers = format!("-Clink-arg=-B{}/../bin/gcc-ld", libraries.trim());
        flags.extend(["-Clink-arg=-fuse-ld=lld".to_owned(), linkers, "-lc".to_owned()]);
    }
    Ok(flags)
}

/// Runs cargo with these first and last arguments. Returns the directory of the programs.
fn compile(release: &Release<'_>, architecture: Architecture, first: &[&str], last: &[&str]) -> Result<PathBuf> {
    let (target, compiler) = (architecture.target(), architecture.tool("gcc"));
    ensure!(is_installed(&compiler), "{compiler} is not installed: it is in Debian's package of that name or in gcc");
    let mut arguments = [first, &["--quiet", "--locked"]].concat();
    if release.how == Build::Shipped {
        arguments.extend(["--profile", "image"]);
    }
    let mut directory = release.workspace.target.clone();
    // Without `--target`, the programs of `cargo xtask image --shipped` are used.
    if !architecture.is_host() {
        arguments.extend(["--target", &target]);
        directory.push(&target);
    }
    arguments.extend(last);
    let mut step = Step::cargo(release.workspace, &format!("cargo {}", arguments.join(" ")), &arguments);
    if !architecture.is_host() {
        for (variable, value) in architecture.cross_variables() {
            step = step.env(&variable, value);
        }
    }
    step.run()?;
    Ok(directory.join(release.how.subdirectory()))
}

/// Copies a program without its debug information.
fn strip(release: &Release<'_>, architecture: Architecture, kind: &str, program: &std::path::Path) -> Result<PathBuf> {
    let name = program.file_name().unwrap_or_default();
    let directory = release.scratch.join("programs").join(architecture.name()).join(kind);
    std::fs::create_dir_all(&directory)?;
    let copy = directory.join(name);
    let arguments = ["--strip-all".as_ref(), "-o".as_ref(), copy.as_os_str(), program.as_os_str()];
    release.step("strip", &architecture.tool("strip"), &arguments).output()?;
    Ok(copy)
}
