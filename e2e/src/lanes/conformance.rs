//! Runs the conformance tests of Kubernetes for storage drivers, unchanged, against the installed driver.
//!
//! The capabilities that Holdfast declares are in `e2e/conformance`, in three files. The lane also
//! fails if a spec is skipped for a reason that does not follow from these files.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_e2e::command::{REQUEST_TIMEOUT, kubectl, run as command, run_into};
use holdfast_e2e::specs::{Excuse, Specs};

use crate::environment::Environment;
use crate::lanes::Cases;

/// The last one of the page.
const SECTION: &str = "## Volumes\n\n";
/// The declared capabilities. Each of the further files explains what it is for.
const DEFINITIONS: [&str; 3] = ["driver.yaml", "xfs.yaml", "shares.yaml"];
const CHOSEN: &str = concat!(
    r"(\[Driver: csi|\[Driver: xfs.*(volume-expand|support expansion|capacity provides)",
    r"|\[Driver: shares.*(Dynamic PV \(default fs\).* (subPath|fsgroupchangepolicy|volume-expand|volumes|volumeIO) ",
    r"|Dynamic Snapshot \(delete policy\).* snapshottable .*persistent))"
);
/// The specs of `xfs.yaml`, and those that need a share with xfs.
const PASSED_BY: &str = concat!(
    r"\[Driver: csi.*(volume-expand|support expansion|capacity provides)",
    r"|\(xfs\).*(ROX mode|single volume from pods on different node)"
);
/// A spec whose pods need images that exist only in a container registry. `build` creates the images of all other
/// specs.
const OF_REGISTRY: &str = "any volume data source";
/// Number of parallel specs. They mostly wait, and each has one or two pods.
const PROCESSES: &str = "6";
/// After this time, Ginkgo aborts the running specs and still writes its report.
const SUITE_LIMIT: &str = "4h";
const LIMIT: Duration = Duration::from_secs(5 * 3600);
/// Disruptive specs stop kubelets over SSH, which the nodes do not support. Features that are not listed here need more
/// than a plain cluster, and the driver declares none of them.
const LABELS: &str = "!Disruptive && !Flaky && \
                      Feature: isSubsetOf {VolumeAttributesClass, VolumeGroupSnapshot, VolumeSnapshotDataSource, \
                      VolumeSourceXFS}";

const EXCUSES: [Excuse; 11] = [
    Excuse {
        reason: "InlineVolumeAttributes",
        why: "CSI inline volumes are not supported: volumes exist independently of pods",
    },
    Excuse {
        reason: "test for expansion",
        why: "CSI inline volumes are not supported: volumes exist independently of pods",
    },
    Excuse { reason: "performance test options", why: "performance of a test cluster is not meaningful" },
    Excuse { reason: "covered by block volume case", why: "the suite tests it with a raw volume" },
    Excuse { reason: "raw block volumes", why: "the suite tests it with file systems only" },
    Excuse { reason: "block mode", why: "the suite tests it with file systems only" },
    Excuse { reason: "Block volume", why: "the suite tests it with file systems only" },
    Excuse { reason: "support snapshots - skipping", why: "the suite tests it with ext4, xfs and raw volumes by name" },
    Excuse { reason: "is not ephemeral", why: "the suite tests it with ephemeral volumes only" },
    Excuse { reason: "is ephemeral", why: "the suite tests it with persistent volumes only" },
    Excuse { reason: "immediate binding may cause", why: "the suite tests it with late binding only" },
];

pub async fn run(cases: &Cases<'_>) {
    let environment = cases.environment;
    cases.case("conformance", async || conformance(environment).await).await;
}

async fn conformance(environment: &Environment<'_>) -> Result<()> {
    let options = &environment.run.conformance;
    let suite = options.suite.as_deref().context("--suite")?;
    let definitions = options.definitions.as_deref().context("--definitions")?;
    let program = |name: &str| suite.join(name).display().to_string();
    let drivers = DEFINITIONS.map(|name| definitions.join(name).display().to_string());
    for driver in &drivers {
        command(&program("definition.test"), &["-test.run=^TestDefinition$", driver], REQUEST_TIMEOUT).await?;
    }

    let mut passed_by = PASSED_BY.to_owned();
    let mut not_run = String::new();
    if suite.join("images.tar").exists() {
        passed_by = format!("{passed_by}|{OF_REGISTRY}");
        not_run = format!("\nNot run: `{OF_REGISTRY}`, whose images only a container registry has.\n");
    }
    let artifacts = &environment.run.artifacts;
    fs::create_dir_all(artifacts)?;
    let report = artifacts.join("conformance.json");
    // Remove the report of an earlier run.
    let _ = fs::remove_file(&report);
    let log = artifacts.join("conformance.txt");
    println!("output of the specs: {}", log.display());
    let arguments = [
        "run".to_owned(),
        format!("--procs={PROCESSES}"),
        format!("--timeout={SUITE_LIMIT}"),
        format!("--focus=External.Storage.*{}", options.focus.as_deref().unwrap_or(CHOSEN)),
        format!("--skip={passed_by}"),
        format!("--label-filter={LABELS}"),
        "--no-color".to_owned(),
        format!("--output-dir={}", artifacts.display()),
        "--json-report=conformance.json".to_owned(),
        "--junit-report=conformance.xml".to_owned(),
        program("e2e.test"),
        "--".to_owned(),
        format!("-storage.testdriver={}", drivers[0]),
        format!("-storage.testdriver={}", drivers[1]),
        format!("-storage.testdriver={}", drivers[2]),
        // Files that the definitions name are relative to this directory.
        format!("-repo-root={}", definitions.display()),
    ];
    let ended = run_into(&log, &program("ginkgo"), &arguments.each_ref().map(String::as_str), LIMIT).await;
    let text = fs::read_to_string(&report).with_context(|| format!("no report ({ended:?}), see {}", log.display()))?;
    let specs = Specs::parse(&text, &EXCUSES)?;
    let tables = specs.tables() + &not_run;
    println!("{tables}");
    if let (Some(page), None) = (&options.page, &options.focus) {
        let former = fs::read_to_string(page).unwrap_or_default();
        let other_suites = former.split(SECTION).next().unwrap_or_default();
        let results = section_of(environment, &program("e2e.test"), &tables).await?;
        fs::write(page, format!("{other_suites}{SECTION}{results}"))?;
    }
    ensure!(specs.failed.is_empty(), "{} specs failed, see {}", specs.failed.len(), log.display());
    ensure!(
        specs.unexcused.is_empty(),
        "skipped, although the driver declares the capability:\n{}",
        specs.unexcused.join("\n")
    );
    ensure!(specs.all().passed > 0, "no spec ran");
    ended?;
    environment.no_leftovers().await
}

async fn section_of(environment: &Environment<'_>, suite: &str, tables: &str) -> Result<String> {
    let suite = command(suite, &["-version"], REQUEST_TIMEOUT).await?;
    let server: serde_json::Value = serde_json::from_str(&kubectl(&["version", "--output=json"]).await?)?;
    let server = server["serverVersion"]["gitVersion"].as_str().context("kubectl version")?;
    let image = &environment.run.image;
    Ok(format!(
        "The results of the Kubernetes conformance tests for storage drivers (`test/e2e/storage/external`) with \
         Holdfast.\n\
         `cargo xtask e2e --lane conformance` writes this section; see [how the tests are \
         run](../../e2e/conformance/README.md).\n\n\
         | | |\n|---|---|\n| Holdfast | `{image}` |\n| Kubernetes | {server} |\n| Tests | {} |\n\n{tables}",
        suite.trim()
    ))
}
