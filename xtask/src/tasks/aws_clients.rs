//! The scripts in `e2e/s3` and `e2e/tables`: the checks of their sources, and the clients that are short enough for CI.

use anyhow::Result;

use crate::run::{self, Step};
use crate::tasks::tools::utf8;
use crate::tasks::{npm, packages, python};
use crate::workspace::Workspace;

const CLIENT_PACKAGES: [(&str, &str); 3] = [("jq", "jq"), ("nft", "nftables"), ("pgrep", "procps")];
const S3_CLIENT_PACKAGES: [(&str, &str); 2] = [("rclone", "rclone"), ("restic", "restic")];
const SHORT_S3_CLIENTS: &str = "e2e/s3/clients.sh boto3 rclone restic js2 js3";
const SHORT_TABLE_CLIENTS: &str = "e2e/tables/clients.sh boto3 js3";

pub fn check_s3(workspace: &Workspace) -> Result<()> {
    check(workspace, "e2e/s3", "node")
}

pub fn check_tables(workspace: &Workspace) -> Result<()> {
    check(workspace, "e2e/tables", "tables/node")
}

/// With the program that the tests have built.
pub fn run_for_s3(workspace: &Workspace) -> Result<()> {
    let title = "clients of S3";
    let missing_program = install_packages(workspace, &[&CLIENT_PACKAGES[..], &S3_CLIENT_PACKAGES].concat())?;
    if let Some(obstacle) = run::not_root().or(missing_program).or_else(npm::obstacle) {
        return run::skip(title, &obstacle);
    }
    if !run::is_installed("micromamba") {
        with_python(workspace, title, SHORT_S3_CLIENTS)?;
        return run::skip("the client mc", "micromamba is not installed");
    }
    with_python(workspace, title, &format!("{SHORT_S3_CLIENTS} mc"))
}

/// With the program that the tests have built.
pub fn run_for_tables(workspace: &Workspace) -> Result<()> {
    let title = "clients of DynamoDB";
    let missing_program = install_packages(workspace, &CLIENT_PACKAGES)?;
    if let Some(obstacle) = run::not_root().or(missing_program).or_else(npm::obstacle) {
        return run::skip(title, &obstacle);
    }
    with_python(workspace, title, SHORT_TABLE_CLIENTS)
}

/// Checks the sources in each language, also after a failure. `node_directory`: where their TypeScript is installed.
fn check(workspace: &Workspace, sources: &str, node_directory: &str) -> Result<()> {
    // The installation checks the types, and `clients.sh` uses what it has installed.
    let typescript = format!(
        r#"{sources}/install.sh "$0" js3 && cd "$0/{node_directory}" && node_modules/.bin/biome ci --error-on-warnings"#
    );
    // The compiler needs libraries from Maven, so it checks the types only when a client runs.
    let java = format!("checkstyle -c e2e/etcd/clients/java/checkstyle.xml {sources}/java/*.java");
    // The SDK takes a minute to compile, so the program is vetted only when it runs.
    let go = format!("! gofmt -l {sources}/go 2>&1 | grep .");
    let java_obstacle = install_packages(workspace, &[("checkstyle", "checkstyle")])?;
    let go_obstacle = (!run::is_installed("gofmt")).then(|| "Go 1.27 must be installed".to_owned());
    let results = [
        with_python(workspace, &format!("Python in {sources}"), &format!("cd {sources} && {}", python::CHECKS)),
        check_with(workspace, &format!("TypeScript in {sources}"), npm::obstacle(), &typescript),
        check_with(workspace, &format!("Java in {sources}"), java_obstacle, &java),
        check_with(workspace, &format!("Go in {sources}"), go_obstacle, &go),
    ];
    results.into_iter().collect()
}

/// The script gets the directory of the installed clients as `$0`.
fn check_with(workspace: &Workspace, title: &str, obstacle: Option<String>, script: &str) -> Result<()> {
    if let Some(obstacle) = obstacle {
        return run::skip(title, &obstacle);
    }
    let directory = run::tools_directory(workspace).join("s3-clients");
    Step::program(workspace, title, "sh", &["-c", script, utf8(&directory)?]).run()
}

/// Returns the obstacle if a program is still missing.
fn install_packages(workspace: &Workspace, needed_packages: &[(&str, &'static str)]) -> Result<Option<String>> {
    packages::install_these(workspace, needed_packages)?;
    let missing_package = needed_packages.iter().find(|(program, _)| !run::is_installed(program));
    Ok(missing_package.map(|(program, _)| format!("{program} is not installed")))
}

fn with_python(workspace: &Workspace, title: &str, script: &str) -> Result<()> {
    let Some(programs) = python::provide(workspace, "s3", "e2e/s3/requirements.txt")? else {
        return run::skip(title, python::OBSTACLE);
    };
    let (script, built) = (format!(r#"PATH="$0:$1:$PATH" && {script}"#), workspace.target.join("debug"));
    Step::program(workspace, title, "sh", &["-c", &script, utf8(&programs)?, utf8(&built)?]).run()
}
