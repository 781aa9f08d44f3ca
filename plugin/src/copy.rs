//! What the pods of a migration run: copies a file system or a raw device, and verifies the last copy.

mod blocks;
mod comparison;
mod files;
pub mod progress;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use anyhow::{Result, bail};

use self::progress::Reporter;

/// rsync reports this error only as text.
const NO_SPACE: &str = "No space left on device";
const SOURCE_CHANGES: &str =
    "the source has changed during the last copy; stop what writes to it from outside its pods";

#[derive(clap::Args)]
pub struct Arguments {
    source: PathBuf,
    target: PathBuf,
    /// The source no longer changes, and the copy is verified
    #[arg(long)]
    last: bool,
    /// Prepare the root directory as the kubelet does for this fsGroup
    #[arg(long, requires = "last")]
    root_group: Option<u32>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    copy(arguments, &mut Reporter::new(|line| println!("{line}")))
}

fn copy(arguments: &Arguments, reporter: &mut Reporter<'_>) -> Result<()> {
    let Arguments { source, target, last, root_group } = arguments;
    let copied = match (source.is_dir(), last) {
        (true, false) => files::copy_first(source, target, reporter),
        (true, true) => files::copy_last(source, target, *root_group, reporter),
        (false, _) => blocks::copy_device(source, target, *last, reporter),
    };
    if copied.as_ref().is_err_and(|error| format!("{error:#}").contains(NO_SPACE)) {
        bail!("the new volume is too small for the data; run the command again with a larger --size");
    }
    copied
}
