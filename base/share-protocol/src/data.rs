//! Byte strings in messages: [`Data`] of any content, and the [`Name`] of a file.

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Errno;

const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Data(pub Bytes);

/// One component of a path, in any encoding. It cannot name anything outside its directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Data")]
pub struct Name(Data);

impl From<&[u8]> for Data {
    fn from(bytes: &[u8]) -> Data {
        Data(Bytes::copy_from_slice(bytes))
    }
}

impl Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Long data is shown by its length.
impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.len() > NAME_BYTES_MAX { write!(f, "{} bytes", self.len()) } else { self.0.fmt(f) }
    }
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Data::from)
    }
}

impl TryFrom<Data> for Name {
    type Error = Errno;

    fn try_from(name: Data) -> Result<Name, Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        let is_special = matches!(&*name, b"" | b"." | b"..") || name.contains(&b'/') || name.contains(&0);
        if is_special { Err(Errno::INVAL) } else { Ok(Name(name)) }
    }
}

impl Deref for Name {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}
