//! Provides the test suites for file systems that the tests of shares run. Neither Debian nor conda-forge has them.

use std::path::Path;

use anyhow::Result;

use crate::run;
use crate::tasks::{packages, tools};
use crate::workspace::Workspace;

/// The crates, whose programs have the same names, with their versions.
pub const SUITES: [(&str, &str); 2] = [("pjdfstest", "0.2.2"), ("fsx", "0.3.2")];

/// Compiles those that are missing, if the library that pjdfstest needs is installed or can be.
pub fn install(workspace: &Workspace) -> Result<()> {
    packages::install(workspace)?;
    for (suite, version) in SUITES {
        if !run::is_in(&run::path_with_tools(workspace), suite)
            && (Path::new("/usr/include/sys/acl.h").exists() || packages::install_named(workspace, &["libacl1-dev"])?)
        {
            tools::compile(workspace, suite, version, &[])?;
        }
    }
    Ok(())
}
