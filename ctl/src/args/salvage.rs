//! Arguments of the commands that save the data of a volume without a quorum.

use std::path::PathBuf;

use clap::Args;
use holdfast_views::quantity::size;

use super::format::Format;
use super::keys::WrappingKeys;

#[derive(Args)]
pub struct Export {
    /// Block device or file of the disk
    pub device: PathBuf,
    /// Name or identifier of the volume, and the name of a snapshot
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    pub source: String,
    /// New file for the raw image
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Leave the data of an encrypted volume encrypted; no wrapping key is needed then
    #[arg(long)]
    pub ciphertext: bool,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args)]
pub struct Import {
    /// Name of the new volume
    pub name: String,
    /// File or device with the raw image, or - for the standard input
    pub file: PathBuf,
    /// Exact size of the image; needed for the standard input
    #[arg(long, value_parser = size)]
    pub size: Option<u64>,
    /// Number of replicas, 1 to 5, each on its own node
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub replicas: u32,
    /// Logical block size in bytes, 512 or 4096
    #[arg(long, default_value_t = 512)]
    pub block: u32,
    /// Label of the volume, as `disk export` prints it
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<String>,
    /// The image is encrypted with this key, as `disk export --ciphertext` prints it
    #[arg(long, value_name = "TEXT")]
    pub wrapped_key: Option<String>,
    /// Encrypt the volume with a new key
    #[arg(long, conflicts_with = "wrapped_key")]
    pub encrypt: bool,
    #[command(flatten)]
    pub keys: WrappingKeys,
    #[command(flatten)]
    pub format: Format,
}

#[derive(Args)]
pub struct Salvage {
    /// Name or identifier of the volume, and the name of a snapshot
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    pub source: String,
    /// Name of the new volume
    #[arg(long, value_name = "NEW")]
    pub to: String,
    /// Number of replicas of the new volume (default: as the former one)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub replicas: Option<u32>,
    /// Delete the former volume with its snapshots, and give its name, claim and service to a clone of NEW
    ///
    /// NEW must be the result of an earlier run; otherwise it is only created.
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub format: Format,
}
