//! The bytes of requests and responses, without the meaning of any operation.

pub mod body;
pub mod fields;
pub mod json;
pub mod reply;
pub mod values;
