//! The configuration of a mover.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

use holdfast_backup_mover::{Location, Options};
use holdfast_encryption_cipher::UserKey;

pub struct Config {
    /// Where the operator reaches it.
    pub listen: SocketAddr,
    /// Where it serves probes and metrics.
    pub http: Option<SocketAddr>,
    /// With `ca.pem`, with `tls.pem` and `tls.key` of the role mover, with `agent.pem` and `agent.key` for
    /// restores, and with `mirror.pem` and `mirror.key` for mirrors.
    pub pki: PathBuf,
    pub location: Location,
    pub key: UserKey,
    /// If only one of these opens the store, `key` is added to it.
    pub former_keys: Vec<UserKey>,
    pub options: Options,
    /// Bytes per second from the storage nodes, for each backup.
    pub read_limit: Option<NonZeroU64>,
}
