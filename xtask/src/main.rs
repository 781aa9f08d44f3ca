//! Developer tasks of the workspace: `cargo xtask <task>`.
//!
//! There is one file per task in [`tasks`], and one per rule in [`checks`]. A rule is a pure function that returns a
//! list of violations; only tasks run programs. `verify` never changes the source tree, `fix` does.

#![forbid(unsafe_code)]

mod architecture;
mod cargo;
mod checks;
mod directory;
mod dist;
mod durations;
mod loop_devices;
mod monitoring;
mod offline;
mod report;
mod run;
mod selection;
mod source;
mod tasks;
mod workspace;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::workspace::Workspace;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Developer tasks of the Holdfast workspace")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the checks and the short tests, and then the suites and lanes that the change concerns, and others in rotation
    Verify {
        #[command(flatten)]
        arguments: tasks::verify::Arguments,
        #[command(flatten)]
        cluster: tasks::cluster::Options,
    },
    /// Check only the rules of the workspace that no other tool checks, which takes seconds
    Rules {
        /// Check only this rule, also if `verify` leaves it out
        name: Option<String>,
    },
    /// Test when the alerts of the chart fire, with promtool, which takes seconds
    Alerts,
    /// Build the manual as a site with a search, and print the path of its first page
    Book,
    /// Update generated code, apply clippy's suggestions and format the code
    Fix,
    /// Check that `cargo build`, `-p` and the tests compile nothing twice
    Features,
    /// Run the short tests, or those of a path, a name or the changes
    Test(tasks::test::Arguments),
    /// Run the simulated cluster with random seeds: `--seeds N`, `--seed S --replay`, `--planted BUG`, `--hours N`
    Sim {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Run verifying users on a local cluster, under conditions that last, such as full or slow disks; needs root
    #[command(disable_help_flag = true)]
    Soak {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Measure the performance of a volume beside the local disk and peers, with a release build
    ///
    /// Options: `--seconds N`, `--only "write 4k"`, `--json`; `--baseline PROGRAM` to compare with another build of
    /// holdfast; `--failover` to kill and stop nodes under a verified load; `--backup` to measure backups;
    /// `--counts` to count allocations, copies and system calls; `--slow-leader` to delay the leader's disk.
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Check the sources of the console, and test it in Chromium on a cluster of `dev up`
    Console(tasks::console::Arguments),
    /// Build the release programs and the image `holdfast:<commit>`
    Image {
        /// Optimise across crates, as for a release; every change then costs minutes
        #[arg(long)]
        shipped: bool,
    },
    /// Make the files of a release in `target/dist`: images, chart, static programs, Debian packages, checksums
    Dist(dist::Arguments),
    /// Push the images and the chart of `dist` to a registry
    Publish(dist::publish::Arguments),
    /// Create or delete a Kubernetes cluster in containers, with kind
    Cluster {
        #[command(subcommand)]
        action: tasks::cluster::Action,
        #[command(flatten)]
        options: tasks::cluster::Options,
    },
    /// Run end-to-end tests on a kind cluster, which is created if it does not exist
    E2e {
        #[command(flatten)]
        options: tasks::cluster::Options,
        #[command(flatten)]
        arguments: tasks::e2e::Arguments,
    },
    /// Test an update: replace all processes of a local cluster with newer ones while a volume is written and verified;
    /// needs root
    Update {
        /// The released program to update from
        #[arg(long, value_name = "PROGRAM")]
        from: PathBuf,
        /// The program to update to (default: built from this workspace)
        #[arg(long, value_name = "PROGRAM")]
        to: Option<PathBuf>,
    },
    /// Archive a cluster that a released program has written, for the test that later versions can open it; needs root
    Keep {
        /// The released program
        #[arg(long)]
        program: PathBuf,
        /// Name of the archive: the version of the program
        name: String,
    },
    /// Check dependencies for published vulnerabilities; downloads the advisory database from GitHub
    Advisories,
    /// Install cargo-nextest and cargo-deny if they are missing or too old
    Tools,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(status) => status,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<ExitCode> {
    let workspace = Workspace::load()?;
    match arguments.task {
        Task::Verify { arguments, cluster } => tasks::verify::run(&workspace, &arguments, &cluster),
        Task::Features => tasks::features::check(&workspace),
        Task::Rules { name } => tasks::verify::rules(&workspace, name.as_deref()),
        Task::Alerts => tasks::alerts::check(&workspace),
        Task::Book => tasks::book::run(&workspace),
        Task::Fix => tasks::fix::run(&workspace),
        Task::Test(arguments) => tasks::test::run(&workspace, &arguments),
        Task::Sim { arguments } => return tasks::sim::run(&workspace, &arguments),
        Task::Soak { arguments } => tasks::soak::run(&workspace, &arguments),
        Task::Bench { arguments } => tasks::bench::run(&workspace, &arguments),
        Task::Console(arguments) => tasks::console::run(&workspace, &arguments),
        Task::Image { shipped } => tasks::image::run(&workspace, shipped).map(|image| println!("{image}")),
        Task::Dist(arguments) => dist::run(&workspace, &arguments),
        Task::Publish(arguments) => dist::publish::run(&workspace, &arguments),
        Task::Cluster { action, options } => tasks::cluster::run(&workspace, &action, &options),
        Task::E2e { options, arguments } => tasks::e2e::run(&workspace, &options, &arguments, dist::load),
        Task::Update { from, to } => tasks::released::update(&workspace, &from, to),
        Task::Keep { program, name } => tasks::released::keep(&workspace, &program, &name),
        Task::Advisories => tasks::verify::advisories(&workspace),
        Task::Tools => tasks::tools::run(&workspace),
    }
    .map(|()| ExitCode::SUCCESS)
}
