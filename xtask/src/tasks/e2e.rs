//! `cargo xtask e2e`: creates the cluster and the images if they do not exist, and runs end-to-end tests, which are
//! grouped into lanes.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::run::Step;
use crate::tasks::backup_tools;
use crate::tasks::cluster::{Cluster, Options};
use crate::tasks::console;
use crate::tasks::image::{self, Build};
use crate::tasks::kernels;
use crate::tasks::prometheus;
use crate::tasks::released;
use crate::workspace::Workspace;

/// The lane that has its own image, and the directory of its Dockerfile.
const POSTGRES: &str = "postgres";
/// The lane that needs an S3 server, and the image of `postgres`.
const BACKUP: &str = "backup";
/// The lane on emulators with other kernels.
const KERNELS: &str = "kernels";
/// The lane that needs Prometheus.
const MONITORING: &str = "monitoring";
/// The lane that needs Chromium.
const CONSOLE: &str = "console";
/// The lane that begins with the last release.
const UPGRADE: &str = "upgrade";
/// The lane with the conformance tests of Kubernetes.
const CONFORMANCE: &str = "conformance";

/// Returns the image and the chart of a release.
type LoadDist = fn(&Workspace) -> Result<(String, PathBuf)>;

#[derive(clap::Args)]
pub struct Arguments {
    /// Lane to run, such as `smoke`; can be repeated (default: all but `conformance` and `kernels`)
    #[arg(long)]
    lane: Vec<String>,
    /// Use the debug programs of `cargo xtask test`: they are slower, but already built
    #[arg(long)]
    tested: bool,
    /// Install the image and the chart that `cargo xtask dist` has made
    #[arg(long)]
    dist: bool,
    /// Further arguments of `holdfast-e2e`
    #[arg(last = true)]
    further: Vec<String>,
}

impl Arguments {
    pub fn with_tested_programs(lanes: &[&str]) -> Arguments {
        let lane = lanes.iter().map(|lane| (*lane).to_owned()).collect();
        Arguments { lane, tested: true, dist: false, further: Vec::new() }
    }
}

pub fn run(workspace: &Workspace, options: &Options, arguments: &Arguments, load_dist: LoadDist) -> Result<()> {
    if arguments.lane.iter().any(|lane| lane == KERNELS) {
        ensure!(arguments.lane.len() == 1, "the lane `{KERNELS}` runs alone: it needs no cluster");
        return kernels::run(workspace);
    }
    let cluster = Cluster::find(workspace, options)?;
    prepare(workspace, &cluster, arguments, arguments.dist.then_some(load_dist))?.run()
}

/// Creates the cluster, builds and loads the images, and returns the step that runs the lanes. With `load_dist`, they
/// install a release.
pub fn prepare(
    workspace: &Workspace,
    cluster: &Cluster<'_>,
    arguments: &Arguments,
    load_dist: Option<LoadDist>,
) -> Result<Step> {
    // Images need the docker daemon too.
    cluster.prepare()?;
    let how = if arguments.tested { Build::Tested } else { Build::Shipped };
    let [image, tests] = &image::run_with_tests(workspace, how)?;
    let (image, chart) = &match load_dist {
        Some(load_dist) => load_dist(workspace)?,
        None => (image.clone(), workspace.root.join("charts/holdfast")),
    };
    cluster.up()?;
    let is_selected = |lane: &str| arguments.lane.is_empty() || arguments.lane.iter().any(|selected| selected == lane);
    let postgres =
        (is_selected(POSTGRES) || is_selected(BACKUP)).then(|| image::run_foreign(workspace, POSTGRES)).transpose()?;
    let s3_server = is_selected(BACKUP).then(|| backup_tools::s3_server(workspace)).transpose()?;
    let prometheus = if is_selected(MONITORING) { prometheus::programs(workspace)? } else { None };
    let browser_tests = if is_selected(CONSOLE) { console::prepare(workspace)? } else { None };
    let browser_tests = browser_tests.map(|directory| directory.display().to_string());
    let release = is_selected(UPGRADE).then(|| released::build(workspace, how)).transpose()?;
    let release_image = release.as_ref().map(|release| &release.image);
    let images: Vec<String> = [image, tests].into_iter().chain(&postgres).chain(release_image).cloned().collect();
    cluster.load(&images)?;
    let conformance = arguments.lane.iter().any(|lane| lane == CONFORMANCE);
    let suite = conformance.then(|| cluster.conformance_suite()).transpose()?;
    let chart = chart.display().to_string();
    let values = workspace.root.join("e2e/values.yaml").display().to_string();
    let artifacts = workspace.target.join("e2e").display().to_string();
    let mut command_line = vec![
        "run",
        "--image",
        image,
        "--tests-image",
        tests,
        "--chart",
        &chart,
        "--values",
        &values,
        "--artifacts",
        &artifacts,
    ];
    command_line.extend(postgres.iter().flat_map(|image| ["--postgres-image", image]));
    command_line.extend(s3_server.iter().flat_map(|program| ["--s3-server", program]));
    command_line.extend(prometheus.iter().flat_map(|directory| ["--prometheus", directory]));
    command_line.extend(browser_tests.iter().flat_map(|directory| ["--browser-tests", directory]));
    let release = release.map(|release| (release.image, release.chart.display().to_string()));
    command_line
        .extend(release.iter().flat_map(|(image, chart)| ["--released-image", image, "--released-chart", chart]));
    let suite = suite.map(|directory| directory.display().to_string());
    let definitions = workspace.root.join("e2e/conformance").display().to_string();
    let page = workspace.root.join("docs/reference/conformance.md").display().to_string();
    command_line
        .extend(suite.iter().flat_map(|suite| ["--suite", suite, "--definitions", &definitions, "--page", &page]));
    command_line.extend(arguments.lane.iter().flat_map(|lane| ["--lane", lane]));
    command_line.extend(arguments.further.iter().map(String::as_str));
    Ok(cluster.step("run the lanes", image::program(workspace, how, image::TESTS), &command_line))
}
