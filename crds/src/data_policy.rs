//! The `deletionPolicy` of the kinds of services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What deleting an object does to its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DataPolicy {
    /// The data stays.
    #[default]
    Retain,
    /// The data is deleted.
    Delete,
}
