//! Users and roles. The server hashes and compares passwords, since that takes long.

use bytes::Bytes;
use holdfast_wire_etcd::pb::permission;
use holdfast_wire_etcd::{Error, pb};
use prost::Message;

use crate::access::{ROOT, Rights};
use crate::key_range::KeyRange;
use crate::rows::{ROLES, ROW_COST, USERS, User, row, span};
use crate::store::Store;

/// A user or a role is read for each of its requests. This is room for some thousand permissions.
const ROW_BYTES_MAX: usize = 256 << 10;
/// A name is part of every token.
const NAME_BYTES_MAX: usize = 1024;

type Changed = Result<pb::HeaderResponse, Error>;

/// What a password is compared with.
#[derive(Clone, Debug)]
pub struct Password {
    pub hash: Bytes,
    /// For the token. If the password is changed meanwhile, that is void at once.
    pub auth_revision: u64,
}

impl Store<'_> {
    pub fn enable_authentication(&mut self) -> Changed {
        self.check_root()?;
        let root: User = self.get(&row(USERS, ROOT.as_bytes()))?.ok_or(Error::NoRootUser)?;
        if !root.account.roles.iter().any(|role| role == ROOT) {
            return Err(Error::NoRootRole);
        }
        self.state.has_authentication = true;
        Ok(self.header_response())
    }

    pub fn disable_authentication(&mut self) -> Changed {
        self.check_root()?;
        if std::mem::take(&mut self.state.has_authentication) {
            self.state.auth_revision += 1;
            self.state.tokens_from = self.state.auth_revision;
        }
        Ok(self.header_response())
    }

    pub fn auth_status(&self) -> pb::AuthStatusResponse {
        pb::AuthStatusResponse {
            header: self.header(),
            enabled: self.state.has_authentication,
            auth_revision: self.state.auth_revision,
        }
    }

    pub fn password(&self, name: &str) -> Result<Password, Error> {
        if !self.state.has_authentication {
            return Err(Error::AuthenticationNotEnabled);
        }
        let user: User = self.get(&row(USERS, name.as_bytes()))?.ok_or(Error::AuthenticationFailed)?;
        Ok(Password { hash: user.account.password, auth_revision: self.state.auth_revision })
    }

    /// `hash` is empty for a user without a password.
    pub fn add_user(&mut self, name: &str, hash: Bytes) -> Changed {
        self.check_root()?;
        check_name(name, Error::UserEmpty)?;
        if self.get::<User>(&row(USERS, name.as_bytes()))?.is_some() {
            return Err(Error::UserExists);
        }
        self.check_space()?;
        let options = Some(pb::UserAddOptions { no_password: hash.is_empty() });
        let account = pb::User { name: Bytes::from(name.to_owned()), password: hash, roles: Vec::new(), options };
        self.change_row(USERS, name, Some(User { account, tokens_from: self.state.auth_revision + 1 }))
    }

    pub fn delete_user(&mut self, name: &str) -> Changed {
        self.check_root()?;
        self.protect_root(name == ROOT)?;
        self.user(name)?;
        self.change_row::<User>(USERS, name, None)
    }

    pub fn change_password(&mut self, name: &str, hash: Bytes) -> Changed {
        self.check_root()?;
        let mut user = User { tokens_from: self.state.auth_revision + 1, ..self.user(name)? };
        if !user.account.options.is_some_and(|options| options.no_password) {
            user.account.password = hash;
        }
        self.change_row(USERS, name, Some(user))
    }

    pub fn grant_role(&mut self, name: &str, role: &str) -> Changed {
        self.check_root()?;
        let mut user = self.user(name)?;
        if role != ROOT {
            self.role(role)?;
        }
        let Err(place) = user.account.roles.binary_search_by(|own| own.as_str().cmp(role)) else {
            return Ok(self.header_response());
        };
        self.check_space()?;
        user.account.roles.insert(place, role.to_owned());
        self.change_row(USERS, name, Some(user))
    }

    pub fn revoke_role(&mut self, name: &str, role: &str) -> Changed {
        self.check_root()?;
        self.protect_root(name == ROOT && role == ROOT)?;
        let mut user = self.user(name)?;
        let place = user.account.roles.iter().position(|own| own == role).ok_or(Error::RoleNotGranted)?;
        user.account.roles.remove(place);
        self.change_row(USERS, name, Some(user))
    }

    pub fn roles_of(&self, user: &str) -> Result<pb::RolesResponse, Error> {
        let rights = self.rights()?;
        rights.check(|| matches!(&rights, Rights::Limited { name, .. } if name == user))?;
        Ok(pb::RolesResponse { header: self.header(), roles: self.user(user)?.account.roles })
    }

    pub fn users(&self) -> Result<pb::UsersResponse, Error> {
        Ok(pb::UsersResponse { header: self.header(), users: self.names(USERS)? })
    }

    pub fn roles(&self) -> Result<pb::RolesResponse, Error> {
        Ok(pb::RolesResponse { header: self.header(), roles: self.names(ROLES)? })
    }

    pub fn add_role(&mut self, name: &str) -> Changed {
        self.check_root()?;
        check_name(name, Error::RoleEmpty)?;
        if self.get::<pb::Role>(&row(ROLES, name.as_bytes()))?.is_some() {
            return Err(Error::RoleExists);
        }
        self.check_space()?;
        self.change_row(ROLES, name, Some(pb::Role { name: Bytes::from(name.to_owned()), key_permission: Vec::new() }))
    }

    pub fn delete_role(&mut self, name: &str) -> Changed {
        self.check_root()?;
        self.protect_root(name == ROOT)?;
        self.role(name)?;
        for user_name in self.names(USERS)? {
            let mut user = self.user(&user_name)?;
            if let Some(place) = user.account.roles.iter().position(|own| own == name) {
                user.account.roles.remove(place);
                self.replace_row(USERS, user_name.as_bytes(), Some(user))?;
            }
        }
        self.change_row::<pb::Role>(ROLES, name, None)
    }

    pub fn permissions_of(&self, name: &str) -> Result<pb::RoleGetResponse, Error> {
        let rights = self.rights()?;
        rights.check(|| matches!(&rights, Rights::Limited { roles, .. } if roles.iter().any(|role| role == name)))?;
        let everything = pb::Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        };
        let role = self.role(name)?;
        Ok(pb::RoleGetResponse {
            header: self.header(),
            perm: if name == ROOT { vec![everything] } else { role.key_permission },
        })
    }

    pub fn grant_permission(&mut self, request: &pb::RoleGrantPermissionRequest) -> Changed {
        self.check_root()?;
        let granted = request.perm.as_ref().ok_or(Error::PermissionNotGiven)?;
        if granted.key.is_empty() || KeyRange::new(&granted.key, &granted.range_end).is_empty() {
            return Err(Error::InvalidAuthManagement);
        }
        let mut role = self.role(&request.name)?;
        self.check_space()?;
        role.key_permission.retain(|own| (&own.key, &own.range_end) != (&granted.key, &granted.range_end));
        role.key_permission.insert(role.key_permission.partition_point(|own| own.key <= granted.key), granted.clone());
        self.change_row(ROLES, &request.name, Some(role))
    }

    pub fn revoke_permission(&mut self, request: &pb::RoleRevokePermissionRequest) -> Changed {
        self.check_root()?;
        let mut role = self.role(&request.role)?;
        let is_named = |own: &mut pb::Permission| own.key == request.key && own.range_end == request.range_end;
        if role.key_permission.extract_if(.., is_named).count() == 0 {
            return Err(Error::PermissionNotGranted);
        }
        self.change_row(ROLES, &request.role, Some(role))
    }

    /// `None` deletes the user or the role.
    pub(crate) fn replace_row<T: Message + Default>(
        &mut self,
        table: u8,
        name: &[u8],
        new: Option<T>,
    ) -> Result<(), Error> {
        let cost = |value: &Option<T>| value.as_ref().map_or(0, |value| value.encoded_len() as u64 + ROW_COST);
        self.free(cost(&self.get(&row(table, name))?));
        self.state.used_bytes += cost(&new);
        match new.map(|new| new.encode_to_vec()) {
            Some(new) if new.len() > ROW_BYTES_MAX => {
                return Err(Error::Invalid(
                    "a user or a role has at most 256 KiB; grant prefixes instead of single keys".into(),
                ));
            }
            Some(new) => self.rows.put(row(table, name), new),
            None => self.rows.delete(row(table, name)),
        }
        Ok(())
    }

    fn change_row<T: Message + Default>(&mut self, table: u8, name: &str, new: Option<T>) -> Changed {
        self.replace_row(table, name.as_bytes(), new)?;
        self.state.auth_revision += 1;
        Ok(self.header_response())
    }

    fn protect_root(&self, concerns_root: bool) -> Result<(), Error> {
        if concerns_root && self.state.has_authentication { Err(Error::InvalidAuthManagement) } else { Ok(()) }
    }

    fn user(&self, name: &str) -> Result<User, Error> {
        self.get(&row(USERS, name.as_bytes()))?.ok_or(Error::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<pb::Role, Error> {
        self.get(&row(ROLES, name.as_bytes()))?.ok_or(Error::RoleNotFound)
    }

    fn names(&self, table: u8) -> Result<Vec<String>, Error> {
        self.check_root()?;
        let (mut names, mut bytes) = (Vec::new(), 0);
        self.scan(span(table, &KeyRange::all()), |row, _| {
            names.push(String::from_utf8_lossy(&row[1..]).into_owned());
            bytes += row.len();
            self.check_response(bytes).map(|()| true)
        })?;
        Ok(names)
    }
}

fn check_name(name: &str, empty: Error) -> Result<(), Error> {
    match name.len() {
        0 => Err(empty),
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Error::Invalid(format!("the name of a user or a role has at most {NAME_BYTES_MAX} bytes"))),
    }
}
