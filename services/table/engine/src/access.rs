//! Who makes a call, and what that caller may do.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::encoding::hash;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    pub name: String,
    pub id: String,
    pub secret: String,
    pub access: Access,
}

/// Each includes the former ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    Read,
    /// Changing items.
    Write,
    /// Creating, changing and deleting tables.
    Owner,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    Server,
    /// The hash shows whether the gateway has verified the signature with a secret that was replaced.
    Key {
        id: String,
        secret_hash: u64,
    },
}

impl AccessKey {
    pub fn caller(&self) -> Caller {
        Caller::Key { id: self.id.clone(), secret_hash: self.secret_hash() }
    }

    pub(crate) fn secret_hash(&self) -> u64 {
        hash(0, self.secret.as_bytes())
    }
}

/// Without the secret.
impl fmt::Debug for AccessKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("AccessKey").field("name", &self.name).field("id", &self.id).finish_non_exhaustive()
    }
}
