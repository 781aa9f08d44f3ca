//! Provides what the tests of backups use: an S3 server, and a Python with the libraries of the second reader of the
//! format. Both are installed beside the other tools.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result};

use crate::run::{self, Step};
use crate::tasks::python;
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
    if python::provide(workspace, "reader", REQUIREMENTS)?.is_some() {
        let path = tools::programs_directory(workspace)?.join(PYTHON);
        fs::write(&path, "#!/bin/sh\nexec \"$(dirname \"$0\")/../reader/bin/python\" \"$@\"\n")?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}
