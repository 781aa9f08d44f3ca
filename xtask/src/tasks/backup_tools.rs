//! Provides what the tests of backups use: an S3 server, and a Python with the libraries of the second reader of the
//! format. Both are installed beside the other tools.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{self, Step};
use crate::tasks::packages;
use crate::tasks::tools::{self, utf8};
use crate::workspace::Workspace;

pub const S3_SERVER: &str = "versitygw";
const S3_PACKAGE: &str = "github.com/versity/versitygw/cmd/versitygw@v1.8.0";
/// A script that runs Python in the environment with the libraries.
pub const PYTHON: &str = "holdfast-reader-python";
const REQUIREMENTS: &str = "backup/format/reader/requirements.txt";

/// Returns the path of the S3 server.
pub fn s3_server(workspace: &Workspace) -> Result<String> {
    install_s3_server(workspace)?;
    let mut paths =
        std::env::split_paths(&run::path_with_tools(workspace)).map(|path| path.join(S3_SERVER)).collect::<Vec<_>>();
    paths.retain(|path| path.is_file());
    Ok(utf8(paths.first().with_context(|| format!("{S3_SERVER} is built with Go, which is not installed"))?)?
        .to_owned())
}

/// Compiles the server if Go is installed, because neither Debian nor conda-forge has it.
pub fn install_s3_server(workspace: &Workspace) -> Result<()> {
    if !run::is_in(&run::path_with_tools(workspace), S3_SERVER) && run::is_installed("go") {
        // Without inlining and debug information it is compiled in half of the time.
        let arguments = ["install", "-trimpath", "-gcflags=all=-dwarf=false -l", "-ldflags=-s -w", S3_PACKAGE];
        Step::program(workspace, &format!("install {S3_SERVER}"), "go", &arguments)
            .env("GOBIN", tools::programs_directory(workspace)?)
            .env("GOCACHE", workspace.target.join("tools/go-build"))
            .env("CGO_ENABLED", "0")
            .env("GOGC", "800")
            .env("GOMEMLIMIT", "3GiB")
            .run()?;
    }
    Ok(())
}

/// Installs the libraries, if Python is installed or can be.
pub fn install_python(workspace: &Workspace) -> Result<()> {
    let environment = run::tools_directory(workspace).join("reader");
    let requirements = fs::read_to_string(workspace.root.join(REQUIREMENTS))?;
    let installed = environment.join("requirements.txt");
    if fs::read_to_string(&installed).is_ok_and(|installed| installed == requirements) {
        return Ok(());
    }
    // Debian's python3 cannot create an environment without the package python3-venv.
    let probe = Command::new("python3").args(["-c", "import ensurepip"]).output();
    if !probe.is_ok_and(|probe| probe.status.success()) && !packages::install_named(workspace, &["python3-venv"])? {
        return Ok(());
    }
    let script = r#"python3 -m venv --clear "$0" && "$0/bin/pip" install --quiet --disable-pip-version-check -r "$1" &&
        printf '#!/bin/sh\nexec "$(dirname "$0")/../reader/bin/python" "$@"\n' > "$2" && chmod +x "$2""#;
    let python = tools::programs_directory(workspace)?.join(PYTHON);
    let arguments = ["-c", script, utf8(&environment)?, REQUIREMENTS, utf8(&python)?];
    Step::program(workspace, "install the libraries of the reader in Python", "sh", &arguments).run()?;
    fs::write(&installed, requirements).with_context(|| installed.display().to_string())
}
