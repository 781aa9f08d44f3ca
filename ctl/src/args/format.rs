//! How a command prints its result.

use clap::Args;

#[derive(Args, Clone, Copy, Default)]
pub struct Format {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
