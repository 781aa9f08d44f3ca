//! Who connects to storage nodes, and with which certificate.

use std::path::{Path, PathBuf};

use holdfast_types::id::ClusterId;
use holdfast_wire_transport::pki::{Identity, PkiError, Roots};

#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// The holder of the attachments, by a name that an administrator knows, such as that of the host. 1 to 256 bytes.
    pub holder: String,
    pub identity: IdentityPaths,
    /// `None` accepts any cluster whose certificates the roots verify.
    pub cluster: Option<ClusterId>,
    /// A directory with the Unix sockets of the storage nodes on this host. A node without a socket there, or whose
    /// socket does not answer, is reached at its address.
    pub sockets: Option<PathBuf>,
}

/// PEM files; see `holdfast_wire_transport::pki`.
#[derive(Clone, Debug)]
pub struct IdentityPaths {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub roots: PathBuf,
}

impl IdentityPaths {
    /// The files that the agent with this holder expects in a directory. The servers of a pool have its name as their holder.
    pub fn of_agent(pki: &Path, holder: &str) -> IdentityPaths {
        let file = |suffix: &str| pki.join(format!("agent-{holder}.{suffix}"));
        IdentityPaths { certificate: file("pem"), key: file("key"), roots: pki.join("ca.pem") }
    }

    /// # Errors
    /// A file cannot be read, or its content is not valid.
    pub fn load(&self) -> Result<(Identity, Roots), PkiError> {
        Ok((Identity::load(&self.certificate, &self.key)?, Roots::load(&self.roots)?))
    }
}
