//! The arguments of commands that need the key of an encrypted volume.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Clone, Default)]
pub struct WrappingKeys {
    /// File with a key that wraps the keys of encrypted volumes, from `holdfast backup key new`
    ///
    /// It can be given several times. The first key wraps, and each one unwraps.
    #[arg(long, env = "HOLDFAST_WRAPPING_KEY", value_name = "FILE")]
    pub wrapping_key: Vec<PathBuf>,
    /// Unix socket of a plugin with the KMS v2 API of Kubernetes, which wraps instead
    ///
    /// It can be given several times. The first plugin wraps, and each one unwraps.
    #[arg(long, env = "HOLDFAST_KMS_SOCKET", value_name = "PATH")]
    pub kms_socket: Vec<PathBuf>,
    /// Wrap with the first --wrapping-key although there is a --kms-socket, to move a volume away from a KMS
    #[arg(long, requires = "wrapping_key")]
    pub wrap_with_file: bool,
}
