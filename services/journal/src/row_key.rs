//! The keys of rows, in an encoding that keeps their order.
//!
//! Numbers are big-endian. Text has each byte raised by one, which UTF-8 leaves room for, and ends with a zero.

use std::cmp::Reverse;

const TYPICAL_KEY_BYTES: usize = 32;

pub trait Encode {
    fn append_to(&self, bytes: &mut Vec<u8>);

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(TYPICAL_KEY_BYTES);
        self.append_to(&mut bytes);
        bytes
    }
}

pub trait Decode: Encode + Sized {
    fn take_from(bytes: &mut &[u8]) -> Option<Self>;
}

/// The beginning of any text.
pub struct Prefix<'a>(pub &'a str);

/// The keys `[from, to)` of a table.
#[derive(Clone, Default)]
pub struct Span {
    pub from: Vec<u8>,
    /// `None`: up to the end.
    pub to: Option<Vec<u8>>,
}

impl Span {
    pub const ALL: Span = Span { from: Vec::new(), to: None };

    /// The keys that begin with these parts.
    pub fn within(parts: &impl Encode) -> Span {
        let from = parts.to_bytes();
        Span { to: successor(from.clone()), from }
    }

    pub fn from(self, parts: &impl Encode) -> Span {
        Span { from: parts.to_bytes().max(self.from), ..self }
    }

    /// Leaves out all keys up to those that begin with these parts.
    pub fn after(self, parts: &impl Encode) -> Span {
        match successor(parts.to_bytes()) {
            Some(from) => Span { from: from.max(self.from), ..self },
            None => Span { from: Vec::new(), to: Some(Vec::new()) },
        }
    }
}

/// The first key that is higher than all which begin with these bytes.
pub fn successor(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    while bytes.pop_if(|last| *last == u8::MAX).is_some() {}
    *bytes.last_mut()? += 1;
    Some(bytes)
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Encode for $number {
            fn append_to(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&self.to_be_bytes());
            }
        }

        impl Decode for $number {
            fn take_from(bytes: &mut &[u8]) -> Option<$number> {
                Some(<$number>::from_be_bytes(bytes.split_off(..size_of::<$number>())?.try_into().ok()?))
            }
        }
    )*};
}

macro_rules! tuples {
    ($(($($part:ident $index:tt),*))*) => {$(
        #[allow(unused_variables, reason = "the empty tuple has no bytes")]
        impl<$($part: Encode),*> Encode for ($($part,)*) {
            fn append_to(&self, bytes: &mut Vec<u8>) {
                $(self.$index.append_to(bytes);)*
            }
        }

        #[allow(unused_variables, reason = "the empty tuple has no bytes")]
        impl<$($part: Decode),*> Decode for ($($part,)*) {
            fn take_from(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($part::take_from(bytes)?,)*))
            }
        }
    )*};
}

numbers!(u8, u16, u32, u64);
tuples!(() (A 0, B 1) (A 0, B 1, C 2));

impl<T: Encode> Encode for &T {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        T::append_to(self, bytes);
    }
}

impl Encode for Reverse<u64> {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        (!self.0).append_to(bytes);
    }
}

impl Decode for Reverse<u64> {
    fn take_from(bytes: &mut &[u8]) -> Option<Reverse<u64>> {
        Some(Reverse(!u64::take_from(bytes)?))
    }
}

impl Encode for Prefix<'_> {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.0.bytes().map(|byte| byte + 1));
    }
}

/// Only as the last part of a key.
impl Encode for Vec<u8> {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }
}

impl Decode for Vec<u8> {
    fn take_from(bytes: &mut &[u8]) -> Option<Vec<u8>> {
        Some(std::mem::take(bytes).to_vec())
    }
}

impl Encode for String {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        Prefix(self).append_to(bytes);
        bytes.push(0);
    }
}

impl Decode for String {
    fn take_from(bytes: &mut &[u8]) -> Option<String> {
        let length = bytes.iter().position(|byte| *byte == 0)?;
        String::from_utf8(bytes.split_off(..=length)?[..length].iter().map(|byte| byte - 1).collect()).ok()
    }
}
