//! `holdfast-plugin`: the commands of `kubectl holdfast` that work without a storage cluster, with the user's own rights.
//!
//! The script `kubectl-holdfast` starts it. Its pods run it too, with the hidden commands.

#![forbid(unsafe_code)]

mod bugs;
mod copy;
mod kubernetes;
mod migrate;
mod preflight;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(bin_name = "kubectl holdfast", version, about = "The commands of `kubectl holdfast` that run on this host")]
struct Arguments {
    #[command(flatten)]
    access: kubernetes::Access,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Move a claim, or all claims of a StatefulSet, to another storage class under the same names
    Migrate(migrate::Arguments),
    /// Name what would stop Holdfast on each node, or make it slow, before it is installed
    Preflight(preflight::Arguments),
    #[command(hide = true)]
    Copy(copy::Arguments),
    #[command(hide = true)]
    InspectNode(preflight::facts::Arguments),
}

fn main() -> ExitCode {
    let Err(error) = run(Arguments::parse()) else { return ExitCode::SUCCESS };
    // One line, because that line of a pod's log is taken as the cause of its failure.
    eprintln!("error: {}", format!("{error:#}").replace('\n', " "));
    ExitCode::FAILURE
}

fn run(Arguments { access, command }: Arguments) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    match command {
        Command::Migrate(arguments) => {
            runtime.block_on(async { migrate::run(access.connect().await?, arguments).await })
        }
        Command::Preflight(arguments) => {
            runtime.block_on(async { preflight::run(access.connect().await?, arguments).await })
        }
        Command::Copy(arguments) => copy::run(&arguments),
        Command::InspectNode(arguments) => preflight::facts::print(&arguments),
    }
}
