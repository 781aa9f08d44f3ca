//! [`Reader`]: reads the fields of a message or a stored structure one after the other, and checks every length.
//!
//! Numbers are little-endian. Identifiers are their bytes as [`crate::id`] encodes them. A flag is one byte, 0 or 1. A
//! text is a u16 byte count followed by UTF-8. A position is its term, then its index. Encoders write with
//! [`BufMut`], and with the functions here for fields that have several parts.

use bytes::BufMut;

use crate::log::{LogIndex, Position, Term};

/// Reads fields from the front of a slice. No input makes it panic, or allocate more than the input's size.
pub struct Reader<'a> {
    /// The name of what is read, for errors.
    message: &'static str,
    rest: &'a [u8],
}

/// Why bytes are not the fields that were expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    #[error("{message}: the bytes end inside the field {field}: {missing} bytes are missing")]
    Short { message: &'static str, field: &'static str, missing: usize },
    #[error("{message}: {extra} bytes follow the last field")]
    Trailing { message: &'static str, extra: usize },
    #[error("{message}: invalid value {value} in the field {field}")]
    Value { message: &'static str, field: &'static str, value: u64 },
    #[error("{message}: the identifier {field} is zero")]
    ZeroId { message: &'static str, field: &'static str },
    #[error("{message}: the field {field} has the length {length}, at most {max} is allowed")]
    TooLong { message: &'static str, field: &'static str, length: usize, max: usize },
    #[error("{message}: the text {field} is not UTF-8")]
    NotUtf8 { message: &'static str, field: &'static str },
}

// Every read and write of a volume passes these methods, and other crates inline only what is marked.
impl<'a> Reader<'a> {
    #[inline]
    pub fn new(message: &'static str, bytes: &'a [u8]) -> Reader<'a> {
        Reader { message, rest: bytes }
    }

    /// The bytes that were not read yet. [`bytes::Bytes::slice_ref`] shares them without a copy.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// The error for a field whose value the caller refuses.
    pub fn invalid_value(&self, field: &'static str, value: u64) -> FieldError {
        FieldError::Value { message: self.message, field, value }
    }

    /// Must be called after the last field: fails if bytes are left.
    #[inline]
    pub fn end(&self) -> Result<(), FieldError> {
        match self.rest.len() {
            0 => Ok(()),
            extra => Err(FieldError::Trailing { message: self.message, extra }),
        }
    }

    #[inline]
    pub fn bytes(&mut self, field: &'static str, length: usize) -> Result<&'a [u8], FieldError> {
        match self.rest.split_off(..length) {
            Some(bytes) => Ok(bytes),
            None => Err(FieldError::Short { message: self.message, field, missing: length - self.rest.len() }),
        }
    }

    #[inline]
    pub fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], FieldError> {
        Ok(self.bytes(field, N)?.try_into().expect("the slice has the requested length"))
    }

    #[inline]
    pub fn u8(&mut self, field: &'static str) -> Result<u8, FieldError> {
        self.array(field).map(u8::from_le_bytes)
    }

    #[inline]
    pub fn u16(&mut self, field: &'static str) -> Result<u16, FieldError> {
        self.array(field).map(u16::from_le_bytes)
    }

    #[inline]
    pub fn u32(&mut self, field: &'static str) -> Result<u32, FieldError> {
        self.array(field).map(u32::from_le_bytes)
    }

    #[inline]
    pub fn u64(&mut self, field: &'static str) -> Result<u64, FieldError> {
        self.array(field).map(u64::from_le_bytes)
    }

    #[inline]
    pub fn u128(&mut self, field: &'static str) -> Result<u128, FieldError> {
        self.array(field).map(u128::from_le_bytes)
    }

    #[inline]
    pub fn flag(&mut self, field: &'static str) -> Result<bool, FieldError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(self.invalid_value(field, u64::from(other))),
        }
    }

    /// An identifier that must be present.
    pub fn id<const N: usize, T>(
        &mut self,
        field: &'static str,
        from_bytes: impl FnOnce([u8; N]) -> Option<T>,
    ) -> Result<T, FieldError> {
        let bytes = self.array(field)?;
        from_bytes(bytes).ok_or(FieldError::ZeroId { message: self.message, field })
    }

    #[inline]
    pub fn position(&mut self, field: &'static str) -> Result<Position, FieldError> {
        Ok(Position { term: Term(self.u64(field)?), index: LogIndex(self.u64(field)?) })
    }

    /// A u32 that counts the bytes or items that follow it.
    #[inline]
    pub fn length(&mut self, field: &'static str, max: usize) -> Result<usize, FieldError> {
        let length = self.u32(field)? as usize;
        self.check_length(field, length, max)
    }

    pub fn text(&mut self, field: &'static str, bytes_max: usize) -> Result<&'a str, FieldError> {
        let length = usize::from(self.u16(field)?);
        self.check_length(field, length, bytes_max)?;
        str::from_utf8(self.bytes(field, length)?).map_err(|_| FieldError::NotUtf8 { message: self.message, field })
    }

    /// A u32 count, then as many items. Memory grows only with the items that were read.
    pub fn list<T, C: FromIterator<T>>(
        &mut self,
        field: &'static str,
        mut read_item: impl FnMut(&mut Self) -> Result<T, FieldError>,
    ) -> Result<C, FieldError> {
        (0..self.u32(field)?).map(|_| read_item(self)).collect()
    }

    #[inline]
    fn check_length(&self, field: &'static str, length: usize, max: usize) -> Result<usize, FieldError> {
        if length <= max { Ok(length) } else { Err(FieldError::TooLong { message: self.message, field, length, max }) }
    }
}

pub fn put_position(out: &mut impl BufMut, position: Position) {
    out.put_u64_le(position.term.0);
    out.put_u64_le(position.index.0);
}

/// # Panics
/// If `text` is longer than 65535 bytes; callers check smaller limits of their own.
pub fn put_text(out: &mut impl BufMut, text: &str) {
    out.put_u16_le(u16::try_from(text.len()).expect("texts are bounded before they are encoded"));
    out.put_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_they_were_written() {
        let position = Position { term: Term(2), index: LogIndex(3) };
        let mut bytes = vec![1, 0x34, 0x12];
        put_text(&mut bytes, "ü");
        put_position(&mut bytes, position);
        let mut reader = Reader::new("test", &bytes);
        assert_eq!(reader.flag("flag"), Ok(true));
        assert_eq!(reader.u16("number"), Ok(0x1234));
        assert_eq!(reader.text("text", 2), Ok("ü"));
        assert_eq!(reader.end(), Err(FieldError::Trailing { message: "test", extra: 16 }));
        assert_eq!(reader.position("position"), Ok(position));
        assert_eq!(reader.end(), Ok(()));
    }

    #[test]
    fn a_length_is_not_believed() {
        let reader = || Reader::new("test", &[0xff, 0xff, 0xff, 0xff, 7]);
        let too_long = FieldError::TooLong { message: "test", field: "items", length: 0xffff_ffff, max: 9 };
        assert_eq!(reader().length("items", 9), Err(too_long));
        let items: Result<Vec<u64>, FieldError> = reader().list("items", |reader| reader.u64("item"));
        assert_eq!(items, Err(FieldError::Short { message: "test", field: "item", missing: 7 }));
    }
}
