//! Runs the suites that [`schedule`] chooses, and records how they ended.

use std::time::Instant;

use anyhow::Result;

use crate::report::{Report, Verdict};
use crate::run::{Step, git};
use crate::selection::history::History;
use crate::selection::schedule::{self, Candidate, Changed};
use crate::selection::suites::{SUITES, Suite, Work};
use crate::selection::{areas, changes};
use crate::tasks::cluster::Options;
use crate::tasks::lanes::{Lanes, UNINSTALLING_LANE, WITH_OWN_CLUSTER};
use crate::tasks::{aws_clients, build, console, etcd_clients, features, kernels, test, tiers};
use crate::workspace::Workspace;

/// All suites, the most urgent first.
pub fn candidates(workspace: &Workspace) -> Result<Vec<Candidate>> {
    let history = History::open(&workspace.target);
    let latest_paths = changes::since_pass(workspace, history.last_commit())?;
    let mut changed = Changed::default();
    for suite in SUITES {
        let is_concerned = |paths: &[String]| paths.iter().any(|path| areas::concerns(path, suite.name));
        let passed_at = history.last_run(suite.name).map(|last| last.commit.as_str());
        if is_concerned(&latest_paths) {
            changed.since_last_run.push(suite);
        } else if is_concerned(&changes::since_pass(workspace, passed_at)?) {
            changed.since_last_pass.push(suite);
        }
    }
    let offset = usize::from_str_radix(&git(workspace, &["rev-parse", "HEAD"])?[..4], 16)?;
    Ok(schedule::candidates(&history, &changed, offset))
}

/// Plans anew after each suite, so that a fast host runs more of them, and a slow one fewer.
pub fn run(
    workspace: &Workspace,
    options: &Options,
    mut candidates: Vec<Candidate>,
    deadline: Instant,
    report: &mut Report,
) -> Result<()> {
    let commit = git(workspace, &["rev-parse", "HEAD"])?;
    let mut history = History::open(&workspace.target);
    let mut lanes = Lanes::new(workspace, options);
    loop {
        let seconds_left = deadline.saturating_duration_since(Instant::now()).as_secs();
        let next = schedule::plan(&candidates, seconds_left, lanes.has_cluster()).first().copied();
        let uses_cluster =
            next.is_some_and(|next| next.suite.work == Work::Lane && !WITH_OWN_CLUSTER.contains(&next.suite.name));
        if lanes.has_cluster() && !uses_cluster && report.run("uninstall", || lanes.finish()) == Verdict::Failed {
            history.record(UNINSTALLING_LANE, &commit, false)?;
        }
        let Some(next) = next else { break };
        candidates.retain(|candidate| candidate.suite != next.suite);
        eprintln!("== {}", title(&next));
        let verdict = report.run(&title(&next), || run_one(workspace, &mut lanes, next.suite));
        if verdict != Verdict::Skipped {
            history.record(next.suite.name, &commit, verdict == Verdict::Passed)?;
        }
    }
    for candidate in candidates {
        let last_pass = match history.last_run(candidate.suite.name) {
            Some(last) => format!("it last passed at {:.8}", last.commit),
            None => "it has not run on this host".to_owned(),
        };
        report.leave_out(&format!("{}: no time was left; {last_pass}", title(&candidate)));
    }
    Ok(())
}

pub fn title(candidate: &Candidate) -> String {
    let kind = if candidate.suite.work == Work::Lane { "lane" } else { "suite" };
    format!("{kind} {} ({})", candidate.suite.name, candidate.cause.text())
}

pub fn documentation(workspace: &Workspace) -> Result<()> {
    let arguments = ["doc", "--workspace", "--no-deps", "--document-private-items", "--keep-going", "--locked"];
    Step::cargo(workspace, "documentation", &arguments).env("RUSTDOCFLAGS", "-D warnings").run()
}

fn run_one(workspace: &Workspace, lanes: &mut Lanes<'_>, suite: &Suite) -> Result<()> {
    if matches!(
        suite.work,
        Work::Simulator(_) | Work::S3Clients | Work::TableClients | Work::EtcdClients | Work::Browser
    ) {
        build::programs_and_tests(workspace)?;
    }
    match suite.work {
        Work::Tests(group) => {
            test::run_filtered(workspace, &format!("tests of {}", suite.name), &tiers::filter_for(group))
        }
        Work::Simulator(arguments) => {
            Step::program(workspace, suite.name, workspace.target.join("debug/holdfast-sim"), arguments).run()
        }
        Work::S3Clients => aws_clients::run_for_s3(workspace),
        Work::TableClients => aws_clients::run_for_tables(workspace),
        Work::EtcdClients => etcd_clients::run_short_form(workspace),
        Work::Browser => console::verify(workspace),
        Work::Features => features::check(workspace),
        Work::ClientCrates => features::check_client_crates(workspace),
        Work::Documentation => documentation(workspace),
        Work::Demo => Step::cargo(workspace, "the demo", &["run", "--release", "--locked", "--", "demo"]).run(),
        Work::Kernels => kernels::run(workspace),
        Work::Lane => lanes.run(suite.name),
    }
}
