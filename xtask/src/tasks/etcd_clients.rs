//! `e2e/etcd/differential` and `e2e/etcd/clients`: the checks of their sources, and their short form.

use std::env;

use anyhow::Result;

use crate::offline;
use crate::run::{self, Step};
use crate::tasks::tools::utf8;
use crate::tasks::{npm, packages, python};
use crate::workspace::Workspace;

const PACKAGES: [(&str, &str); 1] = [("pgrep", "procps")];
const COPY: &str = r#"mkdir -p "$0" && rm -f "$0"/*.ts && cp -R e2e/etcd/clients/node/. "$0""#;
const TYPESCRIPT_CHECKS: &str = "node_modules/.bin/biome ci --error-on-warnings && node_modules/.bin/tsc";

pub fn check_python(workspace: &Workspace) -> Result<()> {
    with_python(workspace, "Python in e2e/etcd", python::CHECKS)
}

pub fn check_typescript(workspace: &Workspace) -> Result<()> {
    let title = "TypeScript in e2e/etcd";
    if let Some(obstacle) = install_packages(workspace)? {
        return run::skip(title, &obstacle);
    }
    let directory = run::tools_directory(workspace).join("etcd-node");
    Step::program(workspace, "copy e2e/etcd/clients/node", "sh", &["-c", COPY, utf8(&directory)?]).run()?;
    npm::install(workspace, &directory)?;
    Step::program(workspace, title, "sh", &["-c", TYPESCRIPT_CHECKS]).directory(&directory).run()
}

/// With the program that the tests have built. jetcd is left out, because CI installs nothing from Maven.
pub fn run_short_form(workspace: &Workspace) -> Result<()> {
    let title = "clients of etcd";
    if let Some(obstacle) = install_packages(workspace)? {
        return run::skip(title, &obstacle);
    }
    let comparison = compare_with_etcd(workspace);
    let clients = with_python(workspace, title, "clients/run.sh aetcd etcd3gw etcd3");
    comparison.and(clients)
}

/// Uses the etcd of the tests' control plane, because those of Debian and conda-forge are too old.
fn compare_with_etcd(workspace: &Workspace) -> Result<()> {
    let title = "the comparison with etcd";
    offline::build_programs(workspace)?;
    if !run::is_in(&offline::path_with_programs(workspace), "etcd") {
        return run::skip(title, "neither etcd nor Go is installed");
    }
    with_python(workspace, title, "differential/run.sh")
}

/// Returns the obstacle if a program is still missing.
fn install_packages(workspace: &Workspace) -> Result<Option<String>> {
    packages::install_these(workspace, &PACKAGES)?;
    let missing_package = PACKAGES.iter().find(|(program, _)| !run::is_installed(program));
    Ok(missing_package.map(|(program, _)| format!("{program} is not installed")).or_else(npm::obstacle))
}

fn with_python(workspace: &Workspace, title: &str, script: &str) -> Result<()> {
    let Some(python_programs) = python::provide(workspace, "etcd-python", "e2e/etcd/requirements.txt")? else {
        return run::skip(title, python::OBSTACLE);
    };
    let mut directories = vec![python_programs, workspace.target.join("debug")];
    // Before those of the host, whose etcd may have another version.
    directories.extend(offline::programs(workspace));
    directories.extend(env::split_paths(&run::path_with_tools(workspace)));
    Step::program(workspace, title, "sh", &["-c", script])
        .directory(&workspace.root.join("e2e/etcd"))
        .env("PATH", env::join_paths(directories)?)
        .run()
}
