//! The arguments of `holdfast ui`.

use clap::Args;

use super::backup::BackupOptions;

#[derive(Args)]
pub struct Ui {
    /// Only print the address, and open no browser
    #[arg(long)]
    pub no_open: bool,
    /// Port on 127.0.0.1; 0: any free one (default: 7780, or a free one if that is taken)
    #[arg(long)]
    pub port: Option<u16>,
    #[command(flatten)]
    pub backups: BackupOptions,
}
