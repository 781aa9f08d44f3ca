//! What the protocol needs of an object store.

use bytes::Bytes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    Now,
    /// The object exists. It may be from this very call, if a reply was lost.
    Before,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The name within the directory.
    pub name: String,
    pub bytes: u64,
}

/// An object store. An operation that fails may have taken effect.
#[allow(async_fn_in_trait, reason = "the simulator's futures are not Send, and no caller is generic over the store")]
pub trait Store {
    type Error;

    /// Creates the object, durably and in one piece, unless it exists. Of concurrent calls, one succeeds.
    async fn create(&self, key: &str, content: Bytes) -> Result<Created, Self::Error>;

    /// Returns the present content, or `None` if the object does not exist.
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Self::Error>;

    /// Succeeds if the object does not exist.
    async fn delete(&self, key: &str) -> Result<(), Self::Error>;

    /// Lists the objects in a directory. Objects that are created or deleted meanwhile may be listed or not.
    async fn list(&self, directory: &str) -> Result<Vec<Listed>, Self::Error>;

    /// A random number, for names that must be new.
    fn random(&self) -> u64;
}
