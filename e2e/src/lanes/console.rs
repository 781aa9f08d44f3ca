//! Users with all, some and no rights use the console in Chromium. The steps are in `e2e/console/kubernetes.test.ts`.

use anyhow::{Context, Result};
use holdfast_e2e::command::run as command;

use crate::environment::{Environment, ROLLOUT_TIMEOUT};
use crate::lanes::Cases;

pub async fn run(cases: &Cases<'_>) {
    cases.case("console", async || in_browser(cases.environment).await).await;
    cases.case("console leftovers", async || cases.environment.no_volume_is_left().await).await;
}

async fn in_browser(environment: &Environment<'_>) -> Result<()> {
    let run = environment.run;
    let directory =
        run.browser_tests.as_ref().context("this lane needs Chromium, Node.js 26 and npm, and --browser-tests")?;
    environment.helm(&run.chart, &run.image, &["--set", "console.enabled=true"]).await?;
    let plugin = environment.holdfast(&["kubectl-plugin"]).await?;
    let tests = directory.join("kubernetes.test.ts").display().to_string();
    let script = r#"PLUGIN=$0 exec node --test-reporter=spec "$1""#;
    print!("{}", command("sh", &["-c", script, &plugin, &tests], ROLLOUT_TIMEOUT).await?);
    Ok(())
}
