//! The bytes of requests, without the meaning of any operation.

pub mod body;
pub mod fields;
pub mod json;
pub mod values;
