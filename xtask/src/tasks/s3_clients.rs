//! The scripts in `e2e/s3`: the checks of their sources, and the clients that are short enough for every change.

use anyhow::Result;

use crate::run::{self, Step};
use crate::tasks::tools::utf8;
use crate::tasks::{packages, python};
use crate::workspace::Workspace;

const CLIENT_PACKAGES: [(&str, &str); 7] = [
    ("jq", "jq"),
    ("nft", "nftables"),
    ("node", "nodejs"),
    ("npm", "npm"),
    ("pgrep", "procps"),
    ("rclone", "rclone"),
    ("restic", "restic"),
];
const NODE_PACKAGES: [(&str, &str); 2] = [("node", "nodejs"), ("npm", "npm")];
/// The installation checks the types, and `clients.sh` uses what it has built.
const TYPESCRIPT_CHECKS: &str =
    r#"e2e/s3/install.sh "$0" js3 && cd "$0/node" && node_modules/.bin/biome ci --error-on-warnings"#;
/// The compiler needs libraries from Maven, so it checks the types only when a client runs.
const JAVA_CHECKS: &str = "checkstyle -c e2e/etcd/clients/java/checkstyle.xml e2e/s3/java/*.java";
/// The SDK takes a minute to compile, so the program is vetted only when it runs.
const GO_CHECKS: &str = "! gofmt -l e2e/s3/go 2>&1 | grep .";
const SHORT_CLIENTS: &str = "e2e/s3/clients.sh boto3 rclone restic js2 js3";

/// Checks the sources in each language, also after a failure.
pub fn check(workspace: &Workspace) -> Result<()> {
    let results = [
        with_python(workspace, "Python", &format!("cd e2e/s3 && {}", python::CHECKS)),
        check_with(workspace, "TypeScript in e2e/s3", &NODE_PACKAGES, TYPESCRIPT_CHECKS),
        check_with(workspace, "Java in e2e/s3", &[("checkstyle", "checkstyle")], JAVA_CHECKS),
        check_with(workspace, "Go in e2e/s3", &[("gofmt", "golang-go")], GO_CHECKS),
    ];
    results.into_iter().collect()
}

/// With the program that the tests have built.
pub fn run_short_ones(workspace: &Workspace) -> Result<()> {
    let title = "clients of S3";
    let missing_program = install_packages(workspace, &CLIENT_PACKAGES)?;
    if let Some(obstacle) = run::not_root().or(missing_program) {
        return run::skip(title, &obstacle);
    }
    if !run::is_installed("micromamba") {
        with_python(workspace, title, SHORT_CLIENTS)?;
        return run::skip("the client mc", "micromamba is not installed");
    }
    with_python(workspace, title, &format!("{SHORT_CLIENTS} mc"))
}

/// The script gets the directory of the installed clients as `$0`.
fn check_with(
    workspace: &Workspace,
    title: &str,
    needed_packages: &[(&str, &'static str)],
    script: &str,
) -> Result<()> {
    if let Some(obstacle) = install_packages(workspace, needed_packages)? {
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
        return run::skip(title, "Python is not installed");
    };
    let (script, built) = (format!(r#"PATH="$0:$1:$PATH" && {script}"#), workspace.target.join("debug"));
    Step::program(workspace, title, "sh", &["-c", &script, utf8(&programs)?, utf8(&built)?]).run()
}
