//! The command line of `holdfast-sim`.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use holdfast_storage_node_sim::faults::FaultKind;
use holdfast_storage_node_sim::scenario::Options;

/// Runs seeds of the simulated cluster, and reports what they have shown.
#[derive(Debug, PartialEq, Eq, Parser)]
// `cargo xtask sim` passes `--state`, and its user may pass it again.
#[command(name = "holdfast-sim", args_override_self = true)]
pub struct Arguments {
    /// Run N seeds
    #[arg(long = "seeds", value_name = "N", default_value_t = 1)]
    pub count: u64,
    /// The first of them
    #[arg(long = "seed", value_name = "S", default_value_t = 1)]
    pub first: u64,
    /// Fail unless every kind of fault and every mark has occurred, and nine of ten seeds are conclusive
    #[arg(long)]
    pub complete: bool,
    /// Print events as they happen
    #[arg(long)]
    pub replay: bool,
    /// Inject this kind of fault in every seed
    #[arg(long, value_name = "KIND", value_parser = parse_fault)]
    pub fault: Option<FaultKind>,
    /// Enable this planted bug; succeeds if a seed finds it
    #[arg(long, value_name = "BUG")]
    pub planted: Option<String>,
    /// Run seeds that were never run, for N hours of processor time; fractions are allowed
    #[arg(long = "hours", value_name = "N", value_parser = parse_hours)]
    pub time: Option<Duration>,
    /// Where such a search records its progress, so that the next one continues it
    #[arg(long, value_name = "FILE", default_value = "holdfast-sim.state")]
    pub state: PathBuf,
}

impl Arguments {
    pub fn options(&self) -> Options {
        Options { verbose: self.replay, also: self.fault, ..Options::default() }
    }

    /// The command that repeats a seed.
    pub fn command(&self, seed: u64) -> String {
        let fault = self.fault.map_or(String::new(), |kind| format!(" --fault {kind:?}"));
        format!("cargo xtask sim --seed {seed}{fault} --replay")
    }

    pub fn seeds(&self) -> Range<u64> {
        self.first..self.first.saturating_add(self.count)
    }
}

fn parse_fault(name: &str) -> Result<FaultKind, String> {
    FaultKind::named(name).ok_or_else(|| format!("the known faults are {:?}", FaultKind::ALL))
}

fn parse_hours(text: &str) -> Result<Duration, String> {
    let hours = text.parse::<f64>().ok().and_then(|hours| Duration::try_from_secs_f64(hours * 3600.0).ok());
    hours.ok_or_else(|| format!("{text:?} is not a number of hours"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_arguments_parse_and_others_fail() {
        let parse = |text: &str| Arguments::try_parse_from(["holdfast-sim"].into_iter().chain(text.split_whitespace()));
        let given = parse("--seeds 10 --seed 7 --complete --replay --planted x").unwrap();
        let planted = Some("x".into());
        assert_eq!(
            given,
            Arguments { count: 10, first: 7, complete: true, replay: true, planted, ..parse("").unwrap() }
        );
        assert_eq!(given.seeds(), 7..17);
        assert_eq!(parse("").unwrap().seeds(), 1..2);
        let search = parse("--state there --hours 0.5 --state here").unwrap();
        assert_eq!((search.time, search.state), (Some(Duration::from_secs(1800)), "here".into()));
        assert!(["x", "-1", "inf", "1e300"].iter().all(|hours| parse(&format!("--hours {hours}")).is_err()));
        let given = parse("--fault Kill").unwrap();
        assert_eq!(given.command(4), "cargo xtask sim --seed 4 --fault Kill --replay");
        assert!(parse("--fault Kil").is_err());
        assert!(parse("--seeds").is_err() && parse("--seed x").is_err() && parse("--else").is_err());
    }
}
