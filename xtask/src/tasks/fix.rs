//! `cargo xtask fix`: updates generated code, applies clippy's suggestions, and formats the code. The order matters,
//! because each step may undo what the next one corrects.

use anyhow::Result;

use crate::run::Step;
use crate::tasks::{console, test, tools};
use crate::workspace::Workspace;

/// The tests that compare a file with what is generated from the code. Those that compare behaviour with expected output
/// also obey `REWRITE`, but are not run here: such a change has to be meant.
const GENERATING_TESTS: &str = "test(generated) | test(reference) | test(conditions::page)";

pub fn run(workspace: &Workspace) -> Result<()> {
    tools::provide(workspace, &tools::NEXTEST)?;
    let filter = ["--workspace", "--filterset", GENERATING_TESTS];
    test::nextest_step(workspace, "generate code and reference pages", &filter).env("REWRITE", "1").run()?;
    Step::cargo(
        workspace,
        "clippy",
        &["clippy", "--fix", "--workspace", "--all-targets", "--allow-dirty", "--allow-staged"],
    )
    .run()?;
    console::fix(workspace)?;
    Step::cargo(workspace, "format", &["fmt", "--all"]).run()
}
