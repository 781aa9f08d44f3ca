//! The soak: verifying users on a cluster of real processes, under conditions that last. See `README.md`.
//!
//! The program starts itself in three roles. The [`guard`] touches no volume, so it can always clean up. The
//! [`conductor`] runs the episodes. Each user has a process for its [`workload`], because a process with an open file of a
//! stalled share cannot start another one.

mod cleanup;
mod command;
mod condition;
mod conditions;
mod conductor;
mod guard;
mod home;
mod node;
mod options;
mod problem;
mod recovery;
mod resources;
mod schedule;
mod stall;
mod status;
mod store;
mod users;
mod watch;
mod workload;
mod world;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser as _;

use crate::home::Home;
use crate::options::Options;

fn main() -> ExitCode {
    run(&Options::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(options: &Options) -> Result<ExitCode> {
    let schedule = options.schedule(&conditions::names())?;
    let Some(home) = options.home.clone().map(Home::new) else { return guard::run(options, &schedule) };
    match &options.user {
        Some(name) => workload::run(&home, users::named(name)?, options.seed)?,
        None => conductor::run(&home, options, &schedule)?,
    }
    Ok(ExitCode::SUCCESS)
}
