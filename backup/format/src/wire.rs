//! Headers of objects, and a reader of little-endian fields.

use crate::FormatError;

pub(crate) const VERSION: u32 = 1;
pub(crate) const HEADER_BYTES: usize = 8;

/// A kind of object. Its header is the magic number, then the version.
pub(crate) struct Kind {
    pub(crate) magic: [u8; 4],
    pub(crate) name: &'static str,
}

impl Kind {
    pub(crate) fn header(&self) -> Vec<u8> {
        [self.magic, VERSION.to_le_bytes()].concat()
    }

    /// Returns a reader of what follows the header.
    pub(crate) fn open<'a>(&self, object: &'a [u8]) -> Result<Reader<'a>, FormatError> {
        let mut reader = Reader(object);
        if reader.array()? != self.magic {
            return Err(FormatError::OtherKind { expected: self.name });
        }
        match reader.u32()? {
            VERSION => Ok(reader),
            0 => Err(FormatError::Malformed),
            version => Err(FormatError::Newer { version }),
        }
    }
}

pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, bytes: usize) -> Result<&'a [u8], FormatError> {
        self.0.split_off(..bytes).ok_or(FormatError::Malformed)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        Ok(self.take(N)?.try_into().expect("it has the length that was taken"))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, FormatError> {
        self.array().map(u32::from_le_bytes)
    }

    /// A count, then as many items. Memory grows only with the items that were read.
    pub(crate) fn list<T, C: FromIterator<T>>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, FormatError>,
    ) -> Result<C, FormatError> {
        (0..self.u32()?).map(|_| item(self)).collect()
    }

    pub(crate) fn end(self) -> Result<(), FormatError> {
        if self.0.is_empty() { Ok(()) } else { Err(FormatError::Malformed) }
    }
}

pub(crate) fn put_length(out: &mut Vec<u8>, length: usize) {
    out.extend(u32::try_from(length).expect("a volume has fewer than 2^32 slots").to_le_bytes());
}
