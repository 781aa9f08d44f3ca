//! The attributes of an object that are stored among its headers, under names that no header of HTTP can have.

use crate::stored::{Acl, Attributes};

const INTERNAL_PREFIX: char = ':';
const ACL: &str = ":acl";
const KEY_DIGEST: &str = ":customer-key";

impl Acl {
    pub const ALL: [Acl; 4] = [Acl::Private, Acl::PublicRead, Acl::PublicReadWrite, Acl::AuthenticatedRead];

    pub fn named(name: &str) -> Option<Acl> {
        Acl::ALL.into_iter().find(|acl| acl.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Acl::Private => "private",
            Acl::PublicRead => "public-read",
            Acl::PublicReadWrite => "public-read-write",
            Acl::AuthenticatedRead => "authenticated-read",
        }
    }
}

impl Attributes {
    /// The headers that a client has given.
    pub fn metadata(&self) -> impl Iterator<Item = &(String, String)> {
        self.headers.iter().filter(|(name, _)| !name.starts_with(INTERNAL_PREFIX))
    }

    pub fn acl(&self) -> Acl {
        self.internal(ACL).and_then(Acl::named).unwrap_or_default()
    }

    /// What identifies the client's key, if the object is encrypted with one.
    pub fn key_digest(&self) -> Option<&str> {
        self.internal(KEY_DIGEST)
    }

    /// Whether it has any that servers of the format 1 would ignore.
    pub fn need_format_2(&self) -> bool {
        self.headers.iter().any(|(name, _)| name.starts_with(INTERNAL_PREFIX))
    }

    pub fn copy_metadata_from(&mut self, source: &Attributes) {
        self.headers.retain(|(name, _)| name.starts_with(INTERNAL_PREFIX));
        self.headers.extend(source.metadata().cloned());
    }

    pub fn set_acl(&mut self, acl: Acl) {
        self.set_internal(ACL, (acl != Acl::Private).then(|| acl.name().to_owned()));
    }

    pub fn set_key_digest(&mut self, digest: Option<String>) {
        self.set_internal(KEY_DIGEST, digest);
    }

    fn internal(&self, requested: &str) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == requested).map(|(_, value)| value.as_str())
    }

    fn set_internal(&mut self, name: &str, value: Option<String>) {
        self.headers.retain(|(other, _)| other != name);
        self.headers.extend(value.map(|value| (name.to_owned(), value)));
    }
}
