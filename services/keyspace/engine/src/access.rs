//! [`Rights`]: what the caller may do, by the users and roles of the view that its request runs on.

use holdfast_wire_etcd::Error;
use holdfast_wire_etcd::pb::{self, permission};

use crate::key_range::KeyRange;
use crate::rows::{ROLES, USERS, User, row};
use crate::store::{Caller, Store};

/// The name of the user that has to exist, and of the role that may do everything.
pub(crate) const ROOT: &str = "root";

pub(crate) enum Rights {
    All,
    /// The ranges are sorted.
    Limited {
        name: String,
        roles: Vec<String>,
        readable: Vec<KeyRange>,
        writable: Vec<KeyRange>,
    },
}

impl Rights {
    pub fn check_read(&self, range: &KeyRange) -> Result<(), Error> {
        self.check(|| matches!(self, Rights::Limited { readable, .. } if range.is_covered_by(readable)))
    }

    pub fn check_write(&self, range: &KeyRange) -> Result<(), Error> {
        self.check(|| matches!(self, Rights::Limited { writable, .. } if range.is_covered_by(writable)))
    }

    /// `is_granted` is asked only if the rights are limited.
    pub fn check(&self, is_granted: impl FnOnce() -> bool) -> Result<(), Error> {
        if matches!(self, Rights::All) || is_granted() { Ok(()) } else { Err(Error::PermissionDenied) }
    }
}

impl Store<'_> {
    /// Refuses a caller that has not authenticated although it has to.
    pub fn check_authenticated(&self) -> Result<(), Error> {
        self.rights().map(drop)
    }

    pub fn check_root(&self) -> Result<(), Error> {
        self.rights()?.check(|| false)
    }

    pub(crate) fn rights(&self) -> Result<Rights, Error> {
        let (name, token_revision) = match &self.context.caller {
            _ if !self.state.has_authentication => return Ok(Rights::All),
            Caller::Server => return Ok(Rights::All),
            Caller::Anonymous => return Err(Error::UserEmpty),
            Caller::InvalidToken => return Err(Error::InvalidToken),
            Caller::Certificate(name) => (name, None),
            Caller::Token { user, auth_revision } => (user, Some(*auth_revision)),
        };
        let user: Option<User> = self.get(&row(USERS, name.as_bytes()))?;
        let is_void =
            |revision| user.as_ref().is_none_or(|user| revision < user.tokens_from.max(self.state.tokens_from));
        if token_revision.is_some_and(is_void) {
            return Err(Error::InvalidToken);
        }
        let roles = user.map(|user| user.account.roles).unwrap_or_default();
        if roles.iter().any(|role| role == ROOT) {
            return Ok(Rights::All);
        }
        let (mut readable, mut writable) = (Vec::new(), Vec::new());
        for role in &roles {
            for granted in self.get::<pb::Role>(&row(ROLES, role.as_bytes()))?.unwrap_or_default().key_permission {
                let (kind, range) =
                    (permission::Type::try_from(granted.perm_type), KeyRange::new(&granted.key, &granted.range_end));
                if matches!(kind, Ok(permission::Type::Read | permission::Type::Readwrite)) {
                    readable.push(range.clone());
                }
                if matches!(kind, Ok(permission::Type::Write | permission::Type::Readwrite)) {
                    writable.push(range);
                }
            }
        }
        readable.sort();
        writable.sort();
        Ok(Rights::Limited { name: name.clone(), roles, readable, writable })
    }
}
