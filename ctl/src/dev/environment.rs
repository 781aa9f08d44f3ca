//! Checks the environment that the storage nodes inherit from `dev up`. With an invalid value, they would exit again and again.

use anyhow::{Result, bail};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, CommandFactory as _};

use super::supervisor::shards_option;
use crate::args::Arguments;

const VERB: &str = "storage-node";

/// With `shards`, the nodes get that option, and do not read its variable.
pub fn check(shards: Option<u8>) -> Result<()> {
    let mut command = Arguments::command();
    let words = ["holdfast".to_owned(), VERB.to_owned()].into_iter().chain(shards.map(shards_option));
    // Values are parsed before required options are missed.
    let Err(error) = command.try_get_matches_from_mut(words) else { return Ok(()) };
    let (Some(ContextValue::String(option)), Some(value)) =
        (error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue))
    else {
        return Ok(());
    };
    let mut options = command.find_subcommand(VERB).into_iter().flat_map(clap::Command::get_arguments);
    let variable = options.find(|known| known.to_string() == *option).and_then(Arg::get_env).unwrap_or_default();
    bail!(
        "the variable {} has the invalid value \"{value}\": unset it, or see {option} in `holdfast {VERB} --help`",
        variable.display()
    )
}
