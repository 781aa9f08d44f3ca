//! `holdfast-sim`: runs seeds of the simulated cluster and reports what they have shown.
//!
//! Exit status: 0 all seeds succeeded, 1 a result was incorrect, 2 a run got stuck, 3 too few seeds were conclusive (or
//! a planted bug was not found), 64 the arguments are invalid.

#![forbid(unsafe_code)]

mod arguments;
mod search;
mod tally;

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser as _;
use holdfast_storage_node_sim::scenario::{self, Options, Report};
use holdfast_storage_node_sim::world::Failure;

use crate::arguments::Arguments;
use crate::tally::Tally;

const INCORRECT: u8 = 1;
const STUCK: u8 = 2;
const SHOWN_TOO_LITTLE: u8 = 3;
const USAGE: u8 = 64;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        // The status with which clap would exit means a stuck run here.
        Err(error) if error.use_stderr() => {
            eprint!("{error}");
            return ExitCode::from(USAGE);
        }
        Err(help) => help.exit(),
    };
    match (&arguments.planted, arguments.time) {
        (Some(name), _) => planted(&arguments, name),
        (None, Some(time)) => searched(&arguments, time),
        (None, None) => ExitCode::from(seeds(&arguments)),
    }
}

fn searched(arguments: &Arguments, time: Duration) -> ExitCode {
    panic::set_hook(Box::new(|_| {})); // Each failure is one line.
    match search::search(arguments, time) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(INCORRECT),
        Err(error) => {
            eprintln!("error: {}: {error}", arguments.state.display());
            ExitCode::from(USAGE)
        }
    }
}

fn seeds(arguments: &Arguments) -> u8 {
    let start = Instant::now();
    let mut tally = Tally::default();
    let mut status = 0;
    for (seed, outcome) in run_all(arguments) {
        match outcome {
            Ok(report) => {
                if arguments.replay {
                    println!("log {:016x} of {} events", report.log_hash, report.events);
                }
                tally.add(&report);
            }
            Err(failure) => {
                println!("seed {seed}: {failure}\nreproduce: {}", arguments.command(seed));
                tally.failed += 1;
                let own = if matches!(failure, Failure::Incorrect(_)) { INCORRECT } else { STUCK };
                // An incorrect result outweighs a stuck run.
                status = if status == 0 { own } else { status.min(own) };
            }
        }
    }
    println!("{}", tally.summary(start.elapsed()));
    let enough = if arguments.complete { tally.is_complete() } else { tally.counted > 0 };
    if status == 0 && !enough { SHOWN_TOO_LITTLE } else { status }
}

/// Seeds run in parallel, each in one thread; with `--replay` one at a time, so that their output does not mix.
fn run_all(arguments: &Arguments) -> BTreeMap<u64, Result<Report, Failure>> {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let next = Mutex::new(arguments.seeds());
    let outcomes = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..if arguments.replay { 1 } else { processors } {
            scope.spawn(|| {
                loop {
                    let Some(seed) = next.lock().expect("no holder panics").next() else { return };
                    let outcome = run(seed, arguments.options());
                    outcomes.lock().expect("no holder panics").insert(seed, outcome);
                }
            });
        }
    });
    outcomes.into_inner().expect("no holder panics")
}

/// A panic of the code under test is a failure like any other.
fn run(seed: u64, options: Options) -> Result<Report, Failure> {
    catch_unwind(AssertUnwindSafe(|| scenario::run(seed, options)))
        .unwrap_or_else(|panic| Err(Failure::Incorrect(format!("it panicked: {}", panic_text(&*panic)))))
}

fn panic_text(panic: &dyn Any) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("see above")
}

#[cfg(debug_assertions)]
fn planted(arguments: &Arguments, name: &str) -> ExitCode {
    use holdfast_storage_node_sim::planted::{found_by, simulated_bugs};

    let Some(bug) = simulated_bugs().find(|bug| bug.name() == name) else {
        let names: Vec<String> = simulated_bugs().map(|bug| bug.name()).collect();
        eprintln!("error: unknown bug {name}; the known ones are {}", names.join(", "));
        return ExitCode::from(USAGE);
    };
    for seed in arguments.seeds() {
        if let Some(failure) = found_by(bug, seed, arguments.options()) {
            println!("{name} is found by seed {seed}: {failure}");
            return ExitCode::SUCCESS;
        }
    }
    println!("{name} is not found");
    ExitCode::from(SHOWN_TOO_LITTLE)
}

#[cfg(not(debug_assertions))]
fn planted(_: &Arguments, name: &str) -> ExitCode {
    eprintln!("error: {name} is not compiled in: only builds for tests have planted bugs");
    ExitCode::from(USAGE)
}
