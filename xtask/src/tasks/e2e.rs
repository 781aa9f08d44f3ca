//! `cargo xtask e2e`: creates the cluster and the images if they do not exist, and runs end-to-end tests, which are
//! grouped into lanes.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::tasks::arm64;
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
/// Further lanes that need the image of `postgres`.
const SALVAGE: &str = "salvage";
const MIGRATE: &str = "migrate";
/// The lanes on emulators.
const KERNELS: &str = "kernels";
const ARM64: &str = "arm64";
/// The lane that needs Prometheus.
const MONITORING: &str = "monitoring";
/// The lane that needs Chromium.
const CONSOLE: &str = "console";
/// The lane that begins with the last release.
const UPGRADE: &str = "upgrade";
/// The lane with the conformance tests of Kubernetes.
pub const CONFORMANCE: &str = "conformance";
/// The lane that needs a further worker.
pub const SCALE: &str = "scale";
/// The lane that needs two further workers, and the image of `postgres`.
pub const GROWTH: &str = "growth";

/// Returns the image and the chart of a release.
type LoadDist = fn(&Workspace) -> Result<(String, PathBuf)>;

#[derive(clap::Args)]
pub struct Arguments {
    /// Lane to run, such as `smoke`; can be repeated (default: all but `conformance`, `kernels` and `arm64`)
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

/// What the lanes install, loaded into a cluster.
pub struct Images {
    how: Build,
    product: String,
    tests: String,
    chart: PathBuf,
}

pub fn run(workspace: &Workspace, options: &Options, arguments: &Arguments, load_dist: LoadDist) -> Result<()> {
    let lanes: Vec<&str> = arguments.lane.iter().map(String::as_str).collect();
    if let Some(&lane) = lanes.iter().find(|lane| [KERNELS, ARM64].contains(lane)) {
        ensure!(lanes.len() == 1, "the lane `{lane}` must run alone: it needs no cluster");
        return if lane == KERNELS { kernels::run(workspace) } else { arm64::run(workspace) };
    }
    let cluster = Cluster::find(workspace, options)?.with_workers_min(workers_needed(&lanes));
    let how = if arguments.tested { Build::Tested } else { Build::Shipped };
    let images = start(workspace, &cluster, how, arguments.dist.then_some(load_dist))?;
    let mut further = vec!["--page", "docs/reference/conformance.md"];
    further.extend(arguments.further.iter().map(String::as_str));
    run_lanes(workspace, &cluster, &images, &lanes, &further)
}

/// No lanes stand for all. Two lanes add storage nodes to the three that all have.
pub fn workers_needed(lanes: &[&str]) -> usize {
    if lanes.is_empty() || lanes.contains(&GROWTH) {
        5
    } else if lanes.contains(&SCALE) {
        4
    } else {
        3
    }
}

/// Creates the cluster, and builds and loads the images. With `load_dist`, they are those of a release.
pub fn start(workspace: &Workspace, cluster: &Cluster<'_>, how: Build, load_dist: Option<LoadDist>) -> Result<Images> {
    // Images need the docker daemon too.
    cluster.prepare()?;
    let [product, tests] = image::run_with_tests(workspace, how)?;
    let (product, chart) = match load_dist {
        Some(load_dist) => load_dist(workspace)?,
        None => (product, workspace.root.join("charts/holdfast")),
    };
    cluster.up()?;
    cluster.load(&[product.clone(), tests.clone()])?;
    Ok(Images { how, product, tests, chart })
}

/// Provides what only these lanes need, and runs them. `further`: arguments of `holdfast-e2e run`.
pub fn run_lanes(
    workspace: &Workspace,
    cluster: &Cluster<'_>,
    images: &Images,
    lanes: &[&str],
    further: &[&str],
) -> Result<()> {
    let is_selected = |lane: &str| lanes.is_empty() || lanes.contains(&lane);
    let mut command_line: Vec<OsString> = vec!["run".into()];
    let mut add = |option: &str, value: &dyn AsRef<OsStr>| command_line.extend([option.into(), value.into()]);
    add("--image", &images.product);
    add("--tests-image", &images.tests);
    add("--chart", &images.chart);
    add("--values", &workspace.root.join("e2e/values.yaml"));
    add("--artifacts", &workspace.target.join("e2e"));
    for lane in lanes {
        add("--lane", lane);
    }
    if [POSTGRES, SALVAGE, MIGRATE, BACKUP, GROWTH].into_iter().any(is_selected) {
        let image = image::run_foreign(workspace, POSTGRES)?;
        add("--postgres-image", &image);
        cluster.load(&[image])?;
    }
    if is_selected(BACKUP) {
        add("--s3-server", &backup_tools::s3_server(workspace)?);
    }
    if is_selected(MONITORING)
        && let Some(directory) = prometheus::programs(workspace)?
    {
        add("--prometheus", &directory);
    }
    if is_selected(CONSOLE)
        && let Some(directory) = console::prepare(workspace)?
    {
        add("--browser-tests", &directory);
    }
    if is_selected(UPGRADE) {
        let release = released::build(workspace, images.how)?;
        add("--released-image", &release.image);
        add("--released-chart", &release.chart);
        cluster.load(&[release.image])?;
    }
    if lanes.contains(&CONFORMANCE) {
        add("--suite", &cluster.conformance_suite()?);
        add("--definitions", &workspace.root.join("e2e/conformance"));
    }
    command_line.extend(further.iter().map(OsString::from));
    let title = format!("run the lanes {}", lanes.join(", "));
    cluster.step(title.trim_end(), image::program(workspace, images.how, image::TESTS), &command_line).run()
}
