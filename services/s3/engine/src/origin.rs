//! [`Origin`]: who makes a call, and what the conditions of a policy can ask about the request.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

#[derive(Clone, Debug)]
pub struct Origin {
    pub caller: Caller,
    /// `None`: the call is that of a server, or of a gateway of a version without policies.
    pub circumstances: Option<Circumstances>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Caller {
    Anonymous,
    /// The request was signed with the access key of this identifier.
    Key(String),
    /// It has all rights, except to remove what is locked.
    Server,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Circumstances {
    /// The [`hash_of_secret`] that has verified the signature. The key may have got another secret since.
    pub secret_hash: u64,
    pub facts: Facts,
}

pub type Facts = Vec<(Fact, String)>;

/// Uploads store the position of a variant, so a new one goes to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    SourceIp,
    /// It is absent without TLS.
    TlsVersion,
    Referer,
    UserAgent,
    Prefix,
    Delimiter,
    MaxKeys,
    Acl,
    CopySource,
    MetadataDirective,
    StorageClass,
    Encryption,
    CustomerAlgorithm,
    /// The value that the request gives the tag with this key.
    Tag(String),
}

impl Fact {
    /// The parts of a multipart upload take such facts from the request that has created it.
    pub(crate) fn describes_new_object(&self) -> bool {
        matches!(self, Fact::Acl | Fact::StorageClass | Fact::Encryption | Fact::CustomerAlgorithm | Fact::Tag(_))
    }
}

impl From<&Caller> for Origin {
    fn from(caller: &Caller) -> Origin {
        Origin { caller: caller.clone(), circumstances: None }
    }
}

pub fn hash_of_secret(secret: &str) -> u64 {
    XxHash3_64::oneshot(secret.as_bytes())
}
