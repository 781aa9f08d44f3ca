//! The configuration of a server, and of the process of one share.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use holdfast_attach_peers::IdentityPaths;
use holdfast_daemon_standby::read_tls;
use holdfast_encryption_keyring::KeySources;
use holdfast_service_names::SHARE_POOL;
use holdfast_types::id::VolumeId;
use holdfast_wire_transport::TlsConfigs;

#[derive(Clone, Debug)]
pub struct Config {
    /// Where its API listens, and where others reach it. The directory has the next port.
    pub listen: SocketAddr,
    pub http: Option<SocketAddr>,
    /// Control APIs of some storage nodes.
    pub api: Vec<String>,
    /// Has the certificate of the pool, under the names of [`IdentityPaths::of_agent`].
    pub pki: PathBuf,
    /// For the agent and the mounts; used by one server at a time.
    pub dir: PathBuf,
    /// The Unix sockets of the storage nodes on this host.
    pub sockets: Option<PathBuf>,
    pub keys: KeySources,
}

/// What the process of a share gets as arguments; the directories are those of [`Config`].
#[derive(Clone, Debug)]
pub struct Files {
    pub volume: VolumeId,
    /// For the log.
    pub name: String,
    pub dir: PathBuf,
    pub pki: PathBuf,
    /// Check the file system before it is mounted, or repair it.
    pub check: bool,
    pub repair: bool,
    /// For a new file system; zero leaves it to mkfs.
    pub bytes_per_inode: u64,
}

/// The certificate of the pool. Its files have the names under which the server's agent expects them.
pub(crate) fn identity(pki: &Path) -> IdentityPaths {
    IdentityPaths::of_agent(pki, SHARE_POOL)
}

pub(crate) fn mount_point(dir: &Path, volume: VolumeId) -> PathBuf {
    dir.join(format!("{volume}.files"))
}

impl Config {
    /// Reads the files again, since they are renewed.
    pub(crate) fn tls(&self) -> Result<TlsConfigs, String> {
        read_tls(&identity(&self.pki))
    }
}
